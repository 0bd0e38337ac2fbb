// Package mirror copies another node's log from its stream into a local database. Consumers
// on this machine then work as they do next to the original log: with an inbox, parked
// events, resets, and effects in the transaction that records them.
//
// Most programs start at package node.
//
// # Model
//
//	stream ─► Fetch ─► classify ─► one transaction: the events and the cursor
//	            ▲                      │
//	            └── after the cursor ──┘
//
// The mirror's log has the stream's events, with their original positions, ids, versions
// and times. The mirror stores the last message that it has seen (its cursor) together with
// them, so the server keeps no state for it. After a crash, an outage or a rebuild of the
// stream, the mirror resumes after that message if the stream still has it. Otherwise it
// reads from the stream's oldest message, and skips the events that it already has by
// their position and id.
//
// Each message has the position of the previous message in its header outlog-prev. If the
// mirror has that event, it also has all earlier ones.
//
// # How each message is handled
//
//	the mirror already has the event           ► ignored
//	new, and the mirror has the previous one   ► imported
//	late: its relay had parked it              ► imported, and parked at the consumers
//	after a jump in the stream's sequence      ► the stream is read once more first
//	new, and the previous one is missing       ► ErrGap
//	a different event has the same position    ► ErrDiverged
//	not written by a relay                     ► ignored and counted
//
// # Invariants and what checks them
//
//  1. Each event is imported once, even if it is delivered repeatedly or by a rebuilt
//     stream (TestRandomStream).
//  2. The mirror has every event before its cursor, except those that an operator has
//     left out after a GapError (TestRandomStream, TestClassify).
//  3. After ErrGap and ErrDiverged neither that message nor a later one is stored
//     (TestGap, TestDiverged).
//  4. The events and the cursor are committed together (TestCommitFails).
//
// Start reading at mirror.go.
package mirror
