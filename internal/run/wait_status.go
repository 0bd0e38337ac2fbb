package run

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gofrs/flock"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/health"
	"outlog/node"
)

// waitStatus says why an outlog process is waiting instead of running the service. Each waiting
// process writes it to a file of its own, which commands such as `outlog status` read. The file is
// valid only while its process holds a lock on it.
type waitStatus struct {
	Reason        string    `json:"reason"`
	Since         time.Time `json:"since"`
	AwaitsRestore bool      `json:"awaits_restore"`
	Address       string    `json:"http"`
}

// lockedByte is padding at the start of the file, because on Windows other processes cannot read
// the byte that is locked.
const lockedByte = "\n"

func waitStatusPrefix(dir string) string { return datadir.Waiter.In(dir) }

func temporaryWaitStatusPrefix(dir string) string {
	hash := sha256.Sum256([]byte(platform.Resolve(platform.Absolute(dir))))
	return filepath.Join(os.TempDir(), fmt.Sprintf("outlog-waiter-%x-", hash[:8]))
}

// publish writes why this process is waiting to a file, for commands such as `outlog status`. The
// file goes into the data directory, or into the system's temporary folder if that fails or the
// directory is being restored. The caller must pass the returned lock to withdrawWaitStatus.
func (s waitStatus) publish(dir string) (*flock.Flock, error) {
	if !s.AwaitsRestore {
		if lock, err := s.write(waitStatusPrefix(dir)); err == nil {
			return lock, nil
		}
	}
	return s.write(temporaryWaitStatusPrefix(dir))
}

// write stores s in a new file whose path begins with prefix, and locks that file to show that this
// process is alive. It first deletes the unlocked files with that prefix, which killed processes
// have left behind.
func (s waitStatus) write(prefix string) (*flock.Flock, error) {
	others, _ := datadir.Expand(prefix) // CreateTemp reports a missing folder.
	for _, path := range others {
		if platform.IsTrusted(path) && !isLocked(path) {
			_ = os.Remove(path)
		}
	}

	text, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	file, err := os.CreateTemp(filepath.Dir(prefix), filepath.Base(prefix))
	if err != nil {
		return nil, err
	}

	lock := flock.New(file.Name(), flock.SetFlag(os.O_RDWR))
	// The first byte is padding, because on Windows other processes cannot read the locked byte.
	_, err = file.WriteString(lockedByte + string(text))
	if err := errors.Join(err, file.Close(), lock.Lock()); err != nil {
		withdrawWaitStatus(lock)
		return nil, err
	}
	return lock, nil
}

// withdrawWaitStatus deletes a published status file. lock may be nil.
func withdrawWaitStatus(lock *flock.Flock) {
	if lock != nil {
		_ = lock.Close()
		_ = os.Remove(lock.Path()) // Commands ignore a file that is not locked.
	}
}

// isLocked reports whether a process holds an exclusive lock on a file. It returns false after an
// error.
func isLocked(path string) bool {
	probe := flock.New(path, flock.SetFlag(os.O_RDONLY))
	defer probe.Close()

	free, err := probe.TryRLock()
	if err != nil {
		return false
	}
	return !free
}

// readWaitStatuses returns the status of each process that waits for a data directory. Each such
// process keeps a locked file there or in the temporary folder. An unlocked file is left over from
// a process that has died.
func readWaitStatuses(dir string) (statuses []waitStatus) {
	if dir == "" {
		return nil
	}
	paths, _ := datadir.Expand(waitStatusPrefix(dir)) // The directory may be missing.
	temporary, _ := datadir.Expand(temporaryWaitStatusPrefix(dir))
	// Any user can write to the temporary folder, so accept only the files of this user and of
	// root.
	temporary = slices.DeleteFunc(temporary, func(path string) bool { return !platform.IsTrusted(path) })

	for _, path := range slices.Concat(paths, temporary) {
		if !isLocked(path) {
			continue
		}
		if status, err := readWaitStatus(path); err == nil { // Otherwise it has just been withdrawn.
			statuses = append(statuses, status)
		}
	}
	return statuses
}

func readWaitStatus(path string) (status waitStatus, err error) {
	file, err := os.Open(path)
	if err != nil {
		return status, err
	}
	defer file.Close()

	if _, err := file.Seek(int64(len(lockedByte)), io.SeekStart); err != nil {
		return status, err
	}
	err = json.NewDecoder(file).Decode(&status)
	return status, err
}

// WhyWaiting returns why an outlog waits for a data directory, or nil if none does. The reason is
// critical unless another outlog delivers from that directory.
func WhyWaiting(dir string) *health.Reason {
	statuses := readWaitStatuses(dir)
	if len(statuses) == 0 {
		return nil
	}

	status := statuses[0]
	if isServed(dir) {
		return new(health.SuccessorWaits.ReasonSince(health.ProcessStage, status.Since,
			"a second outlog is waiting: "+status.Reason,
			"this is normal during a deployment; otherwise stop one of the two"))
	}
	return new(health.NotStarted.ReasonSince(health.ProcessStage, status.Since,
		"outlog is waiting, so nothing is delivered: "+status.Reason,
		"remove the cause; the application runs, its rows wait, and outlog tries again by itself"))
}

// AwaitsRestore reports whether an outlog waits because its data directory has disappeared.
func AwaitsRestore(dir string) bool {
	return slices.ContainsFunc(readWaitStatuses(dir), func(s waitStatus) bool { return s.AwaitsRestore })
}

// waiterListensOn reports whether an outlog that waits for a data directory listens on the given
// address.
func waiterListensOn(dir, address string) bool {
	return slices.ContainsFunc(readWaitStatuses(dir), func(s waitStatus) bool { return s.Address == address })
}

// isServed reports whether a service, and not just a command, owns a data directory.
func isServed(dir string) bool {
	owner, owned, _ := platform.OwnerOf(node.DatabasePath(dir)) // A start reports the error.
	return owned && owner.Address != ""
}
