package console

import (
	"crypto/rand"
	"slices"
	"sync"
	"time"
)

// expiringCache keeps values between two requests. Its keys are random, so a link or a form can
// refer to a value, but cannot forge one. It is safe for concurrent use.
type expiringCache[T any] struct {
	ttl     time.Duration
	maxSize int // The oldest values are evicted while the total size exceeds this limit.

	mu      sync.Mutex
	entries []cacheEntry[T] // oldest first
}

type cacheEntry[T any] struct {
	key       string
	value     T
	size      int
	expiresAt time.Time
}

// put stores a value and returns its key. It first evicts expired and excess values.
func (c *expiringCache[T]) put(value T, size int) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	total := size
	for _, e := range c.entries {
		total += e.size
	}
	for len(c.entries) > 0 {
		oldest := c.entries[0]
		shouldEvict := total > c.maxSize || time.Now().After(oldest.expiresAt)
		if !shouldEvict {
			break
		}
		total -= oldest.size
		c.entries = slices.Delete(c.entries, 0, 1)
	}

	key := rand.Text()
	c.entries = append(c.entries, cacheEntry[T]{key: key, value: value, size: size, expiresAt: time.Now().Add(c.ttl)})
	return key
}

// get returns the value for a key, unless it has expired or was evicted.
func (c *expiringCache[T]) get(key string) (value T, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, e := range c.entries {
		if e.key == key && time.Now().Before(e.expiresAt) {
			return e.value, true
		}
	}
	return value, false
}

// take is like get, but removes the value.
func (c *expiringCache[T]) take(key string) (value T, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	index := slices.IndexFunc(c.entries, func(e cacheEntry[T]) bool { return e.key == key && time.Now().Before(e.expiresAt) })
	if index < 0 {
		return value, false
	}
	value = c.entries[index].value
	c.entries = slices.Delete(c.entries, index, index+1)
	return value, true
}
