package platform

import (
	"runtime"
	"sync"
	"time"
)

// InBubble reports whether the calling goroutine is in a testing/synctest bubble.
func InBubble() bool {
	// Round(0) strips the monotonic clock reading. Only a time inside a bubble has none.
	now := time.Now()
	return now == now.Round(0)
}

// OutsideBubble runs fn outside any testing/synctest bubble, and waits for it. The runtime runs
// cleanups outside all bubbles, so fn is attached to an unreachable object as its cleanup, and the
// garbage collector runs until fn has finished.
func OutsideBubble(fn func()) {
	var done sync.Mutex // Waiting for a mutex does not advance the bubble's clock.
	done.Lock()
	runtime.AddCleanup(new([64]byte), func(struct{}) {
		fn()
		done.Unlock()
	}, struct{}{})

	for !done.TryLock() {
		runtime.GC()
	}
}
