// Package deploy decides what a release does to events. A release is a start or a reload, with the consumers and
// routes that it has. README.md has the rules, and the comments use their numbers:
//
//  1. A release is stored whole or not at all (apply.go, steps.go).
//  2. Removed work is kept (loss.go).
//  3. A move is declared, and then nothing runs twice (origin.go, family.go, gain.go, handover.go).
//  4. Without a declaration nothing moves, and a newcomer that would repeat work waits (gain.go).
//  5. Earlier events never run unasked (gain.go).
//  6. An overtaken event is held (order.go, overtaken.go).
//
// Plan only reads, so `outlog check` prints what a start or a reload prints. Releases plans and stores, for a node.
// Outstanding and Waiting rebuild the effects that still await a person, for health. Effect.Describe has all sentences.
//
// A plan takes time in proportion to the events that it reads, and about a byte of memory for each of them and each
// consumer concerned. Start reading at Plan, and then at gain.decide. TestRandomReleases in package node guards the rules.
package deploy
