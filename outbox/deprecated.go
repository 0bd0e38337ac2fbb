package outbox

// Late does nothing.
//
// Deprecated: Import accepts events out of order without it.
//
// For package mirror of this module.
func (l *Log) Late() (done func()) { return func() {} }
