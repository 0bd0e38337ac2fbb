package outbox

import "outlog/internal/base/derivedid"

// Late does nothing.
//
// Deprecated: Import accepts events out of order without it.
//
// For package mirror of this module.
func (l *Log) Late() (done func()) { return func() {} }

// DerivedID computes the id that earlier versions gave to an event that a handler appended
// without an ID. consumer is the consumer's name, and r is the event being handled. ordinal is
// 0 for the handler's first such event, 1 for the second, and so on.
//
// Deprecated: ids now depend on the event's content. Take the id from the result of Append.
func DerivedID(consumer string, r *Record, ordinal uint64) string {
	return derivedid.Input{Consumer: consumer, EventID: r.EventID, CreatedAt: r.CreatedAt}.LegacyID(ordinal)
}
