package platform

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"
)

// Owner is the process that owns a database.
type Owner struct {
	PID       int       `json:"pid"`
	Address   string    `json:"http,omitempty"` // host:port of its HTTP server, if it has one
	StartedAt time.Time `json:"started_at"`     // UTC
	// ExternalCheckpoint says that the owner leaves checkpoints to another program, so commands must too.
	ExternalCheckpoint bool `json:"external_checkpoint,omitempty"`
}

// ErrOwned matches every OwnedError.
var ErrOwned = errors.New("the database has an owner")

// OwnedError is returned when the database has an owner already.
type OwnedError struct {
	Path  string // the database
	Owner Owner  // zero if it has not written its file
	// OtherName says that the owner has the file under another name.
	OtherName bool
}

// Is makes it an ErrOwned.
func (e *OwnedError) Is(target error) bool { return target == ErrOwned }

func (e *OwnedError) Error() string {
	if e.OtherName {
		return fmt.Sprintf("%s is in use by another process under another name of the file (a hard link, or a mount of the file alone); stop it, or use the name that it uses: link with `%s`, and mount the directory instead of the file", e.Path, ByShell("ln -s", "mklink"))
	}
	var owner strings.Builder
	owner.WriteString("another process")
	if e.Owner.PID != 0 {
		fmt.Fprintf(&owner, " (pid %d", e.Owner.PID)
		if e.Owner.Address != "" {
			fmt.Fprintf(&owner, ", http://%s", e.Owner.Address)
		}
		fmt.Fprintf(&owner, ", since %s)", e.Owner.StartedAt.Format(time.RFC3339))
	}
	return fmt.Sprintf("%s is in use by %s; stop it, or use another directory", e.Path, owner.String())
}

func ownerFile(path string) string { return path + ".owner" }

// writeOwner replaces the owner file in one step: readers see the old one or
// the new one.
func writeOwner(path string, o Owner) error {
	b, err := json.Marshal(o)
	if err != nil {
		return err
	}
	if err := ReplaceFile(ownerFile(path), append(b, '\n')); err != nil {
		return fmt.Errorf("write owner file: %w", err)
	}
	return nil
}

// readOwner returns the zero Owner when there is no owner file.
func readOwner(path string) (Owner, error) {
	var b []byte
	err := retryWhileInUse(func() (err error) {
		b, err = os.ReadFile(ownerFile(path))
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return Owner{}, nil
	}
	var o Owner
	if err == nil {
		err = json.Unmarshal(b, &o)
	}
	if err != nil {
		return Owner{}, fmt.Errorf("read %s: %w", ownerFile(path), err)
	}
	return o, nil
}
