// Package targetfile names the files that outlog keeps for each target, and reads the file with
// the leases of a pull target. Package deliver writes that file, and package admin shows it.
package targetfile

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// DirSuffix is added to the path of a Go program's database, to name the directory with the
// files of its targets. `outlog run` uses its data directory.
const DirSuffix = ".targets"

// The kinds of files.
const (
	Secret = "secret"
	Signed = "signed" // the hash of the secret that the service signs with
	Leases = "leases"
)

// Path returns the path of a target's file. It has a hash of the target's name, which may not be
// a valid file name.
func Path(dir, kind, target string) string {
	name := sha256.Sum256([]byte(target))
	return filepath.Join(dir, kind+"-"+hex.EncodeToString(name[:8]))
}

// Lease is one line of the file of leases. It records a new or extended lease, or, without
// Until, the end of a lease.
type Lease struct {
	Receipt string    `json:"receipt"`
	EventID string    `json:"event_id"`
	Since   time.Time `json:"since,omitzero"`
	Until   time.Time `json:"until,omitzero"`
	Answer  string    `json:"answer,omitempty"` // of a lease that a worker has ended
}

// ReadLeases returns the leases that have no recorded end, by their receipts. It also passes
// each line to each, unless that is nil. A missing file has no leases.
func ReadLeases(path string, each func(Lease)) (map[string]Lease, error) {
	leases := map[string]Lease{}
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return leases, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		var l Lease
		if json.Unmarshal(lines.Bytes(), &l) != nil { // cut off when the process was killed
			continue
		}
		if each != nil {
			each(l)
		}
		leases[l.Receipt] = l
		if l.Until.IsZero() {
			delete(leases, l.Receipt)
		}
	}
	return leases, nil
}
