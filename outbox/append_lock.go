package outbox

import (
	"reflect"
	"sync"
)

// appendLocks lets one goroutine at a time append in each transaction, because an append reads its
// aggregate's version and then inserts the next one. A single lock for the log could deadlock with
// SQLite's write lock.
type appendLocks struct {
	mu   sync.Mutex
	byTx map[any]*appendLock
}

type appendLock struct {
	mu    sync.Mutex
	key   any
	users int // guarded by appendLocks.mu
}

// acquire waits until no other goroutine appends in tx.
func (l *appendLocks) acquire(tx Execer) *appendLock {
	var key any = tx
	if !reflect.ValueOf(tx).Comparable() {
		key = reflect.TypeOf(tx)
	}

	l.mu.Lock()
	lock := l.byTx[key]
	if lock == nil {
		lock = &appendLock{key: key}
		l.byTx[key] = lock
	}
	lock.users++
	l.mu.Unlock()

	lock.mu.Lock()
	return lock
}

func (l *appendLocks) release(lock *appendLock) {
	lock.mu.Unlock()

	l.mu.Lock()
	defer l.mu.Unlock()
	lock.users--
	if lock.users == 0 {
		delete(l.byTx, lock.key)
	}
}
