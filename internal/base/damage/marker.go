package damage

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
)

// Errorf returns an error for an inconsistency in a log. sqlcode.IsDamaged reports true for it.
func Errorf(format string, args ...any) error {
	return inconsistencyError{fmt.Sprintf(format, args...)}
}

type inconsistencyError struct{ text string }

func (e inconsistencyError) Error() string      { return e.text }
func (inconsistencyError) Is(target error) bool { return target == sqlcode.ErrDamaged }

// Marker records that a log may be damaged. While it exists, outlog deletes no rows and no events.
// It is a separate file next to the log, because a damaged log cannot be trusted to store it, and
// because other processes must see it.
type Marker struct {
	Reason string `json:"reason"`

	// Confirmed is true if a check of the whole file has failed too.
	Confirmed bool `json:"confirmed"`
}

func (m *Marker) Error() string { return m.Reason }

// Err returns the marker as an error, or nil if the marker is nil.
func (m *Marker) Err() error {
	if m == nil {
		return nil
	}
	return m
}

// MarkerPath returns the path of a database's damage marker.
func MarkerPath(database string) string { return datadir.Suspect.Of(database) }

// ReadMarker returns a database's damage marker, or nil if there is none.
func ReadMarker(database string) *Marker {
	text, err := os.ReadFile(MarkerPath(database))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		// The read also fails if the process is out of file descriptors, even without a marker.
		if !platform.Exists(MarkerPath(database)) {
			return nil
		}
	}

	var marker Marker
	_ = json.Unmarshal(text, &marker) // An unreadable marker still counts.
	marker.Reason = cmp.Or(marker.Reason, "an earlier read has failed")
	return &marker
}

// Write durably stores m as a database's damage marker.
func (m Marker) Write(database string) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return platform.ReplaceFileDurably(MarkerPath(database), text)
}

// MarkIfDamaged writes a marker if err indicates damage, unless a marker exists. A failed write is
// ignored. No row is lost by that, because each deletion pass also checks the log itself.
func MarkIfDamaged(database string, err error) {
	if sqlcode.IsDamaged(err) && ReadMarker(database) == nil {
		_ = Marker{Reason: err.Error()}.Write(database)
	}
}

// RemoveMarker removes a database's damage marker, if there is one.
func RemoveMarker(database string) error {
	err := os.Remove(MarkerPath(database))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// CheckMayDelete returns an error if the database has a damage marker.
func CheckMayDelete(database string) error {
	if marker := ReadMarker(database); marker != nil {
		return Errorf("nothing is deleted while the log may be damaged: %s", marker.Reason)
	}
	return nil
}
