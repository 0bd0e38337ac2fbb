package platform

import (
	"bytes"
	"runtime"
	"sync"
)

// InBubble reports whether the calling goroutine is in a testing/synctest bubble. The only sign of
// that is in the first line of the goroutine's stack trace.
func InBubble() bool {
	var header [128]byte
	n := runtime.Stack(header[:], false)
	line, _, _ := bytes.Cut(header[:n], []byte("\n"))
	return bytes.Contains(line, []byte("synctest bubble"))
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
