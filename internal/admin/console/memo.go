package console

import (
	"crypto/rand"
	"slices"
	"sync"
	"time"
)

// memos keeps values between two requests under random keys, so that a link or a form can refer
// to a value but cannot make one up. It is safe for concurrent use.
type memos[T any] struct {
	age    time.Duration // how long a value is kept
	budget int           // the oldest values are dropped while the sizes add up to more

	mu   sync.Mutex
	list []memo[T] // the oldest first
}

type memo[T any] struct {
	key   string
	value T
	size  int
	ends  time.Time
}

// put keeps a value and returns its key.
func (m *memos[T]) put(value T, size int) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	total := size
	for _, e := range m.list {
		total += e.size
	}
	for len(m.list) > 0 && (total > m.budget || time.Now().After(m.list[0].ends)) {
		total -= m.list[0].size
		m.list = slices.Delete(m.list, 0, 1)
	}
	key := rand.Text()
	m.list = append(m.list, memo[T]{key, value, size, time.Now().Add(m.age)})
	return key
}

// get returns the value of a key, unless it was dropped.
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
