package host

import (
	"outlog/internal/base/private"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/retention"
	"outlog/store"
)

// Sidecar describes a node that runs next to an application, and shares a disk with it.
type Sidecar struct {
	// Log goes to the store, where all readers of the log find it.
	Log private.SidecarLog

	// ApplicationFiles are the application's files that are listed by name, without those of tenants.
	ApplicationFiles []string

	// CheckShared returns an error unless the replica may open one of ApplicationFiles.
	CheckShared func(path string) error

	// IsRecovering is true if a new log is to replace a damaged one. It then continues that log's replica.
	IsRecovering bool

	// Redact hides the values of the configuration's variables in a text. It may be nil.
	Redact func(string) string

	// CheckImports compares the imported rows with their events. Each search for damage includes it.
	CheckImports store.Check

	// Backups is what the backups have besides the log.
	Backups *backups.Service

	// PruneRequests is set if the process will request a round of pruning before it exits.
	PruneRequests retention.RoundRequests

	// LastDir is the data directory of the last start, as its settings have it, or "".
	LastDir string
}
