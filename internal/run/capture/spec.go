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

	// Columns are captured in addition to the key. If All is set, the columns that the table has
	// at its first scan are captured instead.
	Columns []string
	All     bool

	// Key lists the columns that identify a row. If nil, an existing copy keeps its key, and a new
	// copy uses the primary key, or else the only unique index.
	Key []string

	// Where is an SQL condition on a row's own columns. If empty, every row is captured.
	Where string

	// Lookup maps names to SELECT statements whose results are added to each event.
	Lookup map[string]string

	// Deletions is the policy for deleted rows: Hold (the default), Send or Ignore.
	Deletions string

	// Renamed maps the old name of a column to its new name, or to "" if it was dropped. A nil map
	// means that any lost column may have been renamed, and an empty map means that none was.
	Renamed map[string]string

	// As is the aggregate type, and the prefix of each event type. The default is Table.
	As string

	// Existing is the policy for the rows that the first scan finds: Skip or Send.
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

// An event's kind is the suffix of its type, as in "user.created".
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

// maxNameBytes leaves enough space in an event type for the kind.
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
	name := s.Name()
	isValid := name != "" && len(name) <= maxNameBytes && isPrintable(name) && !strings.Contains(name, "*")
	if !isValid {
		return fmt.Errorf("%q cannot name events; set `as` to a name of 1 to %d printable characters without *",
			name, maxNameBytes)
	}
	return nil
}

func isPrintable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}
