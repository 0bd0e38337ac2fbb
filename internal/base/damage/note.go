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
func Errorf(format string, args ...any) error { return finding{fmt.Sprintf(format, args...)} }

type finding struct{ text string }

func (f finding) Error() string      { return f.text }
func (finding) Is(target error) bool { return target == sqlcode.ErrDamaged }

// Note says that a log may be damaged. It is a file next to the log, because that cannot be trusted to
// store it, and other processes must see it. While it exists, no row and no event is deleted.
type Note struct {
	Reason string `json:"reason"`
	// Confirmed says that a check of the whole file has failed too.
	Confirmed bool `json:"confirmed"`
}

func (n *Note) Error() string { return n.Reason }

// Err returns a note as an error, or nil for a nil note.
func (n *Note) Err() error {
	if n == nil {
		return nil
	}
	return n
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
	var n Note
	_ = json.Unmarshal(text, &n) // a note that cannot be read still counts
	n.Reason = cmp.Or(n.Reason, "an earlier read has failed")
	return &n
}

// Write stores the note about a database.
func (n Note) Write(database string) error {
	text, err := json.Marshal(n)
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
	if n := ReadNote(database); n != nil {
		return Errorf("nothing is deleted while the log may be damaged: %s", n.Reason)
	}
	return nil
}
