// Package outbox is the event log. Events are rows of the table outbox, and are written in the same
// transaction as the business rows that they describe.
//
//	err := n.Update(ctx, func(tx *store.Tx) error {
//		// Insert the order through tx, and then its event:
//		_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "42", Type: "OrderPlaced", Data: order})
//		return err
//	})
//
// Most programs need only these names:
//
//   - [Event] is what you append. Its fields can also delay it, or expect a version of its aggregate.
//     Package [outlog/event] makes events whose payload the compiler checks.
//   - [Appended] has the id and the position that an event got. Positions order the log, and may have gaps.
//   - [ErrVersionConflict] says that the aggregate was not at the expected version.
//   - [Record] is a stored event, as [Log.Read] returns it.
//
// Package node opens the log, so programs rarely need [Open]. README.md has the log's invariants.
//
// # A retry in another release
//
// A Do handler may append an event, fail, and be retried by a release that writes that event in another form. A
// handler that appends only in consumer.Then has no such case, because its failed calls store nothing. For other
// handlers, and after a reset, [Log.Append] converts the earlier event to the new version, and compares only the
// fields and headers that both releases have. Another value in one of those makes a new event. If the two differ
// only in struct fields that the type has gained or lost, or in headers that one of them lacks, the new event is a
// repeat.
//
// If it may be either, Append returns [ErrEventConflict], and a Do handler's event is dead at once, so that no
// retry repeats its effect. That happens in these cases:
//
//   - The type has both lost and gained fields, and no upcaster explains the new values.
//   - The earlier event has a version that this release cannot read, or another content type. After a rollback,
//     deploy the newer release again, and run `outlog retry`.
//   - The earlier event is pruned, and had other fields.
//   - One payload only has further keys, or the earlier one has a key that the new struct lacks, and its fields
//     are not known. They are not known for a map, raw JSON, a type with MarshalJSON, or an event that was stored
//     before outlog recorded fields.
//   - The program has appended two Go types under this event type, and the two events differ only in their fields.
//
// Give the new event an ID if both should count. Otherwise let the handler leave it out for this input. An event
// with your own ID is compared in full, after its conversion.
//
// After a reset, an Apply handler that appends other values than before fails until it appends the old content
// again. To rebuild a table, use a consumer that appends nothing. Give an ID to an event that records each call,
// such as one with a provider's message id.
//
// # Timers in a handler
//
// A Do handler that is retried can move, cancel and set its own delayed events, for example to extend a timeout
// each time it polls. In an aggregate in which the handler uses Supersedes, an equal event is stored again if the
// earlier one no longer has its effect:
//
//   - An event with NotBefore and Supersedes is stored again if its time differs, the earlier one is superseded,
//     or this call has just set a timer for it to replace.
//   - An event with only Supersedes is stored again if the handler has since set a timer that is still pending.
//   - An event with only NotBefore is stored again if the earlier one is superseded, or has become due and the
//     time differs.
//
// After a reset or a resend, the events from before it always count as repeats, so that a replay sets no old
// timers. So does an event that names its Version. A handler that still polls then no longer moves its timeout, so
// let it finish before you replay its event.
//
// Each call passes over the timers that earlier calls have withdrawn, under the write lock. If a handler would
// move a timer many thousand times, let it finish, and append a delayed event for its next poll.
package outbox
