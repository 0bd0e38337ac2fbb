package damage

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
)

// Errorf returns an error that says how a log contradicts itself. sqlcode.IsDamaged accepts it.
func Errorf(format string, args ...any) error {
	return inconsistencyError{fmt.Sprintf(format, args...)}
}

type inconsistencyError struct{ text string }

func (e inconsistencyError) Error() string      { return e.text }
func (inconsistencyError) Is(target error) bool { return target == sqlcode.ErrDamaged }

// Note says that a log may be damaged. It is a file next to the log, because that cannot be trusted to
// store it, and other processes must see it. While it exists, no row and no event is deleted.
type Note struct {
	Reason string `json:"reason"`
	// Confirmed says that a check of the whole file has failed too.
	Confirmed bool `json:"confirmed"`
}

func (m *Note) Error() string { return m.Reason }

// Err returns a note as an error, or nil for a nil note.
func (m *Note) Err() error {
	if m == nil {
		return nil
	}
	return m
}

// NotePath returns the path of the note about a database.
func NotePath(database string) string { return database + ".suspect" }

// ReadNote returns the note about a database, or nil if there is none.
func ReadNote(database string) *Note {
	text, err := os.ReadFile(NotePath(database))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil && !platform.Exists(NotePath(database)) { // the process may be out of descriptors
		return nil
	}
	var marker Note
	_ = json.Unmarshal(text, &marker) // a note that cannot be read still counts
	marker.Reason = cmp.Or(marker.Reason, "an earlier read has failed")
	return &marker
}

// Write stores the note about a database.
func (m Note) Write(database string) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return platform.ReplaceFileDurably(NotePath(database), text)
}

// Suspect writes a note if err shows damage, and there is none yet. A note that cannot be written
// costs no row, because each pass that deletes makes its own comparison.
func Suspect(database string, err error) {
	if sqlcode.IsDamaged(err) && ReadNote(database) == nil {
		_ = Note{Reason: err.Error()}.Write(database)
	}
}

// Dismiss removes the note about a database, if there is one.
func Dismiss(database string) error {
	err := os.Remove(NotePath(database))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// MayDelete returns an error if there is a note about a database.
func MayDelete(database string) error {
	if marker := ReadNote(database); marker != nil {
		return Errorf("nothing is deleted while the log may be damaged: %s", marker.Reason)
	}
	return nil
}
