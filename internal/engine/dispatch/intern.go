package dispatch

import (
	"bytes"
	"hash/maphash"
	"runtime"
	"sync"
	"unsafe"
	"weak"
)

// This file keeps one copy of large byte slices that are equal, such as an event that many targets send
// at the same time. Package unique does that only for strings.

// minInternSize is the size from which a second copy costs more than the search for the first.
const minInternSize = 32 << 10

type internKey struct {
	hash uint64
	size int
}

var (
	internSeed = maphash.MakeSeed()
	interned   sync.Map // It maps an internKey to a weak.Pointer to the slice's first byte.
)

// Intern returns a slice that equals b. If an equal slice was interned before and is still in use, Intern
// returns that one. So the caller must change neither b nor the result. Intern keeps no slice alive.
func Intern(b []byte) []byte {
	if len(b) < minInternSize {
		return b
	}

	// The map has a weak pointer to each slice's first byte, from which the slice is rebuilt.
	k := internKey{maphash.Bytes(internSeed, b), len(b)}
	if existing, found := interned.Load(k); found {
		firstByte := existing.(weak.Pointer[byte]).Value()
		if firstByte != nil && bytes.Equal(unsafe.Slice(firstByte, k.size), b) {
			return unsafe.Slice(firstByte, k.size)
		}
	}

	pointer := weak.Make(&b[0])
	interned.Store(k, pointer)
	runtime.AddCleanup(&b[0], func(k internKey) { interned.CompareAndDelete(k, pointer) }, k)
	return b[:k.size:k.size]
}
