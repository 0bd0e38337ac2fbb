package damage

import "fmt"

// LogError says that a log is damaged.
type LogError struct {
	Database string
	Cause    error // It matches sqlcode.ErrDamaged.
}

func (e *LogError) Error() string { return fmt.Sprintf("%s is damaged: %v", e.Database, e.Cause) }
func (e *LogError) Unwrap() error { return e.Cause }
