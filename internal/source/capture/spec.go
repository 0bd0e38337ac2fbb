package capture

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Spec describes a captured table.
type Spec struct {
	Table string
	// Columns are captured in addition to the key. With All, they are those that the
	// table has at its first scan.
	Columns []string
	All     bool
	// Key names the columns that identify a row. nil: the copy's key, or without a copy the primary
	// key, or else the only unique index.
	Key []string
	// Where is an SQL condition on a row's own columns. Empty: every row is captured.
	Where string
	// Lookup has a SELECT statement for each name in an event's lookup.
	Lookup map[string]string
	// Deletions says what becomes of deleted rows: Hold, Send or Ignore. Empty: Hold.
	Deletions string
	// Renamed has the new name of each column that a migration has renamed, or "" for a dropped one.
	// If it is nil, any lost column may have been renamed; if it is empty, none was.
	Renamed map[string]string
	// As is the aggregate type, and the first part of each event type. Empty: Table.
	As string
	// Existing says what becomes of the rows that the first scan finds: Skip or Send.
	Existing string
	// Database is the application's file that has the table.
	Database string
}

// Values of Spec.Existing and Spec.Deletions.
const (
	Skip   = "skip"
	Send   = "send"
	Hold   = "hold"
	Ignore = "ignore"
)

// The last parts of the event types.
const (
	kindCreated  = "created"
	kindUpdated  = "updated"
	kindDeleted  = "deleted"
	kindSnapshot = "snapshot"
)

// EventTypes returns the types that the table's events can have.
func (s *Spec) EventTypes() []string {
	prefix := s.Name() + "."
	return []string{prefix + kindCreated, prefix + kindUpdated, prefix + kindDeleted, prefix + kindSnapshot}
}

// maxNameBytes leaves room in an event type for its last part.
const maxNameBytes = 100

// Name returns the aggregate type of the table's events.
func (s Spec) Name() string { return cmp.Or(s.As, s.Table) }

// Types returns the types of the table's events.
func (s Spec) Types() (types []string) {
	for _, kind := range []string{kindCreated, kindUpdated, kindDeleted, kindSnapshot} {
		types = append(types, s.Name()+"."+kind)
	}
	return types
}

// CheckName returns an error if Name cannot be part of an event type.
func (s Spec) CheckName() error {
	if name := s.Name(); name == "" || len(name) > maxNameBytes || !isPrintable(name) || strings.Contains(name, "*") {
		return fmt.Errorf("%q cannot name events; with the key as, give a name of 1 to %d printable characters without *", name, maxNameBytes)
	}
	return nil
}

func isPrintable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}
