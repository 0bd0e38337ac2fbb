package platform

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/gofrs/flock"
)

const (
	// ownerGrace is how long Own waits for an owner that is just ending.
	ownerGrace = 50 * time.Millisecond
	// probeTimeout is how long Own waits for OwnerOf in another process. A probe holds the lock for
	// some microseconds, but a busy machine can interrupt it for much longer.
	probeTimeout      = 5 * time.Second
	lockRetryInterval = 2 * time.Millisecond
	// standbyPollInterval is how soon a standby notices that the owner is gone.
	standbyPollInterval = 50 * time.Millisecond
)

// Lock is the ownership of one database. It is held until Release or the end
// of the process.
type Lock struct {
	path     string // of the database, links resolved: one database, one lock
	nameLock *flock.Flock
	fileLock *databaseFile // the database file, locked against owners that have it under another name

	mu       sync.Mutex
	owner    Owner
	released bool
}

// Own takes the ownership of the database at dbPath, whose directory must
// exist; a database that does not is made, as an empty file. It returns an *OwnedError
// when another process, or another Lock of this one, has it.
func Own(dbPath string) (*Lock, error) {
	deadline := time.Now().Add(probeTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), ownerGrace)
		l, err := acquire(ctx, dbPath, lockRetryInterval)
		cancel()
		if errors.Is(err, errOtherName) {
			return nil, &OwnedError{Path: dbPath, OtherName: true}
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			return l, err
		}
		owner, owned, _ := OwnerOf(dbPath) // the owner may not have written its file yet
		if owned || time.Now().After(deadline) {
			return nil, &OwnedError{Path: dbPath, Owner: owner}
		}
	}
}

// WaitToOwn is Own for a standby: it blocks until the owner is gone, which it
// notices within 100 ms, or until ctx ends.
func WaitToOwn(ctx context.Context, dbPath string) (*Lock, error) {
	return acquire(ctx, dbPath, standbyPollInterval)
}

func acquire(ctx context.Context, dbPath string, interval time.Duration) (*Lock, error) {
	l := &Lock{path: Absolute(Resolve(dbPath)), owner: Owner{PID: os.Getpid(), StartedAt: time.Now().UTC().Truncate(time.Microsecond)}}
	l.nameLock = flock.New(l.path+".lock", flock.SetPermissions(0o600))
	locked, err := l.nameLock.TryLock() // at least once, however little time ctx leaves on a busy machine
	if err == nil && !locked {
		_, err = l.nameLock.TryLockContext(ctx, interval)
	}
	if err == nil {
		l.fileLock, err = lockDatabaseFile(ctx, l.path, interval)
	}
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", dbPath, errors.Join(err, l.nameLock.Close()))
	}
	l.publishOwner()
	return l, nil
}

// publishOwner writes the owner file if it can. The lock is the ownership, so an owner must
// be able to start without that file, as on a full disk.
func (l *Lock) publishOwner() {
	if writeOwner(l.path, l.owner) != nil {
		_ = os.Remove(ownerFile(l.path)) // It is outdated, and may have the pid of a killed predecessor.
	}
}

// SetExternalCheckpoint makes Owner.ExternalCheckpoint known to OwnerOf.
func (l *Lock) SetExternalCheckpoint() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.owner.ExternalCheckpoint = true
	l.publishOwner()
}

// errOtherName is why ctx ended in lockSelf.
var errOtherName = errors.New("the file has an owner under another name")

// lockDatabaseFile locks the database file, for the caller that has the lock of its name.
func lockDatabaseFile(ctx context.Context, path string, interval time.Duration) (*databaseFile, error) {
	if err := CreateFile(path); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	f, err := openToLock(path)
	if err != nil {
		return nil, err
	}
	for {
		ok, err := f.lock()
		if ok {
			return f, nil
		}
		if err != nil {
			f.release()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}
		select {
		case <-ctx.Done():
			f.release()
			return nil, fmt.Errorf("%w: %w", errOtherName, ctx.Err())
		case <-time.After(interval):
		}
	}
}

// OwnedElsewhere returns an *OwnedError when the database has an owner under another name
// of its file: a hard link, or a mount of the file alone. SQLite finds the write-ahead
// log by name, so a program that opens the file by this one damages it.
func OwnedElsewhere(dbPath string) error {
	if !isOwnedUnderOtherName(Resolve(dbPath)) {
		return nil
	}
	return &OwnedError{Path: dbPath, OtherName: true}
}

// SetAddress makes the owner's HTTP address, host:port, known to OwnerOf. It takes
// http://host:port too, and refuses other URLs: commands ask over HTTP.
func (l *Lock) SetAddress(address string) error {
	address = strings.TrimSuffix(strings.TrimPrefix(address, "http://"), "/")
	if strings.Contains(address, "://") {
		return fmt.Errorf("invalid address %q: use host:port of an HTTP server", address)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.released {
		return fmt.Errorf("set address of %s: the lock was released", l.path)
	}
	l.owner.Address = address
	return writeOwner(l.path, l.owner)
}

// Release gives the ownership up. Further calls do nothing.
func (l *Lock) Release() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.released {
		return nil
	}
	l.released = true
	l.fileLock.release()
	err := retryWhileInUse(func() error { return os.Remove(ownerFile(l.path)) }) // before the unlock: after it, the file may be the successor's
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return errors.Join(err, l.nameLock.Close())
}

// OwnerOf returns the owner of the database at dbPath; owned is false if it has none. For an
// instant after an owner has started, Owner is zero, or its killed predecessor. OwnerOf
// creates no file.
func OwnerOf(dbPath string) (owner Owner, owned bool, err error) {
	path := Resolve(dbPath)
	if _, err := os.Stat(path + ".lock"); errors.Is(err, fs.ErrNotExist) {
		return Owner{}, false, nil
	}
	// A shared lock is refused while an owner has the exclusive one, and does
	// not keep other processes from looking at the same time.
	probe := flock.New(path+".lock", flock.SetFlag(os.O_RDONLY))
	isFree, err := probe.TryRLock()
	if err := errors.Join(err, probe.Close()); err != nil {
		return Owner{}, false, fmt.Errorf("look for the owner of %s: %w", dbPath, err)
	}
	if isFree {
		return Owner{}, false, nil
	}
	owner, err = readOwner(path)
	return owner, true, err
}

// MayBeOwned reports whether the database has an owner, or its lock cannot be read.
func MayBeOwned(dbPath string) bool {
	_, owned, err := OwnerOf(dbPath)
	if err != nil {
		return true
	}
	return owned
}
