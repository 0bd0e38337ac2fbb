// Package sidecar describes `outlog run` to the commands that it shares with Go programs, such as status and restore.
// Package installation fills in these types. A Go program's binary has neither, and refuses a log of `outlog run`.
package sidecar

import (
	"context"
	"errors"
	"slices"

	"outlog/internal/deliver"
	"outlog/internal/health"
	"outlog/internal/maintenance/backups"
	"outlog/store"
)

// ErrNotLinked refuses a log of `outlog run` in a Go program's binary, which would overlook the application's files.
var ErrNotLinked = errors.New("it belongs to outlog run, and not to a Go program; use the separate outlog binary")

// Service answers questions about a log and a data directory of `outlog run`.
type Service interface {
	// ExplainOpenError adds what the files nearby say about an error from opening a log. path is what the user has
	// given, and dir is its data directory, or "".
	ExplainOpenError(path, dir string, err error) error
	// WhyWaiting returns why an outlog waits for a data directory, or nil if none does.
	WhyWaiting(dir string) *health.Reason
	// UsesArchive reports whether the service last ran with an archive.
	UsesArchive(dir string) bool

	// CountTenants counts the tenants in each state. It is failing if one of the reasons says that its file cannot
	// be read. settings may be nil.
	CountTenants(ctx context.Context, db *store.Engine, reasons []health.Reason, settings *Settings) (map[string]int64, error)
	// KeptRows reports the rows that stay in the outbox tables, because no target was offered their events.
	KeptRows(ctx context.Context, db *store.Engine) ([]health.Reason, error)
	// RefreshPreconditions records a changed pause for an automatic recovery.
	RefreshPreconditions(ctx context.Context, db *store.Engine) error

	// ImportCheck compares the imported rows with their events.
	ImportCheck() store.Check
	// DeletedRows returns those of the numbers whose rows outlog has deleted from an application's file. layout is
	// the column of intake_sources.
	DeletedRows(ctx context.Context, path, layout string, numbers []int64) (map[int64]bool, error)
}

// Settings is what those commands need of the service's settings. It is nil if they are unknown.
type Settings struct {
	Dir        string
	Token      string // empty if it is unset or unknown
	ReplicaURL string
	MaxDisk    int64
	HasArchive bool
	Targets    []deliver.Spec

	Files          []string // the application's files, without those of tenants
	Table          string   // empty for the default
	CapturedTables []string
	Tenants        *Tenants // nil without a pattern

	// HideVariables replaces the values of the configuration's variables with ${NAME}.
	HideVariables func(text string) string
	// Lockouts reports the files that the service can lock the application out of.
	Lockouts func() []health.Reason
	// AppFiles returns the application's files for a backup.
	AppFiles func(context.Context, *store.Engine) ([]backups.AppFile, error)
}

// Tenants describes the pattern of the tenants' files.
type Tenants struct {
	Files  func() (map[string]string, error) // by tenant
	PathOf func(tenant string) string
}

// Redact hides the values of the configuration's variables in a text. s may be nil.
func (s *Settings) Redact(text string) string {
	if s == nil {
		return text
	}
	return s.HideVariables(text)
}

// Target returns the target with a name. s may be nil.
func (s *Settings) Target(name string) (target deliver.Spec, found bool) {
	if s == nil {
		return target, false
	}

	i := slices.IndexFunc(s.Targets, func(t deliver.Spec) bool { return t.Name == name })
	if i < 0 {
		return target, false
	}
	return s.Targets[i], true
}
