package console

import (
	"crypto/rand"
	"slices"
	"sync"
	"time"
)

// expiringCache keeps values between two requests. Its keys are random, so a link or a form can
// refer to a value, but cannot forge one. It is safe for concurrent use.
type memos[T any] struct {
	age    time.Duration
	budget int // The oldest values are evicted while the total size exceeds this limit.

	mu   sync.Mutex
	list []memo[T] // oldest first
}

type memo[T any] struct {
	key   string
	value T
	size  int
	ends  time.Time
}

// put stores a value and returns its key. It first evicts expired and excess values.
func (m *memos[T]) put(value T, size int) string {
	m.mu.Lock()
	defer m.mu.Unlock()

	total := size
	for _, e := range m.list {
		total += e.size
	}
	for len(m.list) > 0 {
		oldest := m.list[0]
		shouldEvict := total > m.budget || time.Now().After(oldest.ends)
		if !shouldEvict {
			break
		}
		total -= oldest.size
		m.list = slices.Delete(m.list, 0, 1)
	}

	key := rand.Text()
	m.list = append(m.list, memo[T]{key: key, value: value, size: size, ends: time.Now().Add(m.age)})
	return key
}

// get returns the value for a key, unless it has expired or was evicted.
func (m *memos[T]) get(key string) (value T, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, e := range m.list {
		if e.key == key && time.Now().Before(e.ends) {
			return e.value, true
		}
	}
	return value, false
}
