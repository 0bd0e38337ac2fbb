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
// The mirror's log has the stream's events, with their original positions, ids, versions
// and times. The mirror stores the last message that it has seen (its place) together with
// them, so the server keeps no state for it. After a crash, an outage or a rebuild of the
// stream, the mirror resumes after that message if the stream still has it. Otherwise it
// reads from the stream's oldest message, and skips the events that it already has by
// their position and id.
//
// Each message has the position of the previous message in its header outlog-prev. If the
// mirror has that event, it also has all earlier ones.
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
