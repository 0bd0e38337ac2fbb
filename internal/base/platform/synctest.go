package platform

import (
	"bytes"
	"runtime"
	"sync"
)

// InBubble reports whether the calling goroutine is in a testing/synctest
// bubble. Nothing but a goroutine's own header says so.
func InBubble() bool {
	var header [128]byte
	line, _, _ := bytes.Cut(header[:runtime.Stack(header[:], false)], []byte("\n"))
	return bytes.Contains(line, []byte("synctest bubble"))
}

// OutsideBubble runs fn outside any bubble, where the runtime runs cleanups.
func OutsideBubble(fn func()) {
	var done sync.Mutex // waiting for it does not let a bubble's time move
	done.Lock()
	runtime.AddCleanup(new([64]byte), func(struct{}) {
		fn()
		done.Unlock()
	}, struct{}{})
	for !done.TryLock() {
		runtime.GC()
	}
}
