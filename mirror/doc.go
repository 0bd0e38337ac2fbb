// Package mirror copies another node's log from its stream into a local database. Consumers
// on this machine then work as they do next to the original log: with an inbox, parked
// events, resets, and effects in the transaction that records them.
//
// Most programs start at package node.
//
// # Model
//
//	stream ─► Fetch ─► decide ─► one transaction: events, place on the stream
//	             ▲                     │
//	             └── after the place ──┘
//
// The mirror's log has the events of the stream, under their own positions, ids,
// versions and times. The last message it has seen, its place, is stored with them; the
// server stores nothing for it. After a crash, an outage or a new stream the mirror goes
// on after its place if the stream still has that message there, and otherwise from the
// stream's oldest message: it recognises events by position and id.
//
// Each message names the position of the message before it (outlog-prev). If the mirror
// holds that event, it holds all before it.
//
// # What a message can be
//
//	held already                               ► passed over
//	next, and the event before it is held      ► imported
//	late: its relay had parked it              ► imported, and parked at the consumers
//	next, and the event before it is missing   ► the stream is read once more; then ErrGap
//	another event than the mirror holds there  ► ErrDiverged
//	not written by a relay                     ► passed over, counted
//
// # Invariants, each with its guard
//
//  1. Each event of the stream is imported once, however often and in however
//     many streams it is delivered (TestRandomStream).
//  2. No event is missing below the place, except those that a person has left out
//     after a GapError (TestRandomStream, TestDecide).
//  3. After ErrGap and ErrDiverged neither that message nor a later one is stored
//     (TestGap, TestDiverged).
//  4. Events and place commit together (TestCommitFails).
//
// Start reading at mirror.go.
package mirror
