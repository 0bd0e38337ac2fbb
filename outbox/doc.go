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
package outbox
