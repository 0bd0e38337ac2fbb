package host

import (
	"slices"

	"outlog/internal/health"
)

// Rehearsal is what a start of a Go program would do.
type Rehearsal struct {
	// MigratesLog is true if the start changes outlog's own schema, after which the previous release no longer starts.
	MigratesLog bool `json:"migrates_log,omitempty"`

	Consumers  []string            `json:"consumers,omitempty"`
	Plan       []string            `json:"plan,omitempty"` // the sentences that the start would log
	Unreadable []health.Unreadable `json:"unreadable,omitempty"`
	Warnings   []string            `json:"warnings,omitempty"` // about options that may be mistakes
}

// BreaksEvents reports whether an event that is not dead yet would be unreadable.
func (r Rehearsal) BreaksEvents() bool {
	return slices.ContainsFunc(r.Unreadable, func(u health.Unreadable) bool { return u.State != health.UnreadableDead })
}
