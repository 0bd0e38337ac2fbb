package intake

import (
	"log/slog"
)

// Options configures an Intake. The zero value of each field is its default.
type Options struct {
	// From says where to begin in a source that is new to the log: Beginning or Now. If it is
	// empty, the intake imports all rows, but Check and Begin return a *FromError for more than 100
	// rows.
	From string
	// Marks, unless it is nil, limits From to the rows that were there before the application
	// started.
	Marks *Marks
	// Remove says whether finished rows are deleted from the source. If it is nil, they are deleted
	// unless the source says that other programs may need them.
	Remove *bool
	// Group has all sources of the log. By default, the source is alone in a new group.
	Group *Group
	// MaxHeldBytes limits the space that held rows take in the log. Each source of the group gets
	// an equal share. 0 means no limit.
	MaxHeldBytes int64
	// Restored says that the log's database is a backup that has not been used yet.
	Restored bool
	// Expected says that the application is about to create the source, unless it has ever been
	// read.
	Expected bool
	// Optional says that the source need not exist, unless it has ever been read.
	Optional bool
	// Logger receives the intake's messages. If it is nil, they are discarded.
	Logger *slog.Logger

	tenant string // "" for a listed file
}

// forbidsRemoval reports whether the operator has explicitly turned the removal of rows off.
func (o Options) forbidsRemoval() bool { return o.Remove != nil && !*o.Remove }

// allowsRemoval reports whether finished rows are deleted from a source whose Batch.Shared is
// sharedReason. An explicit setting overrides the source.
func (o Options) allowsRemoval(sharedReason string) bool {
	if o.Remove != nil {
		return *o.Remove
	}
	return sharedReason == ""
}

// Values of Options.From.
const (
	Beginning = "beginning"
	Now       = "now"
)
