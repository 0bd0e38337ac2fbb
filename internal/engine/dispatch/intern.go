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

// minInternSize is the size from which a copy costs more than looking for one.
const minInternSize = 32 << 10

type internKey struct {
	hash uint64
	size int
}

var (
	internSeed = maphash.MakeSeed()
	interned   sync.Map // from internKey to a weak.Pointer to the slice's first byte
)

// Intern returns a slice that equals b. That is an earlier argument if one is still in use, so neither b nor
// the result may be changed afterwards. It keeps no slice alive.
func Intern(b []byte) []byte {
	if len(b) < minInternSize {
		return b
	}
	k := internKey{maphash.Bytes(internSeed, b), len(b)}
	if existing, found := interned.Load(k); found {
		first := existing.(weak.Pointer[byte]).Value()
		if first != nil && bytes.Equal(unsafe.Slice(first, k.size), b) {
			return unsafe.Slice(first, k.size)
		}
	}
	pointer := weak.Make(&b[0])
	interned.Store(k, pointer)
	runtime.AddCleanup(&b[0], func(k internKey) { interned.CompareAndDelete(k, pointer) }, k)
	return b[:k.size:k.size]
}
