// Package intern keeps one copy of large byte slices that are equal, such as an event that many targets
// send at the same time. Package unique does that only for strings.
package intern

import (
	"bytes"
	"hash/maphash"
	"runtime"
	"sync"
	"unsafe"
	"weak"
)

// worthSharing is the size from which a copy costs more than looking for one.
const worthSharing = 32 << 10

type key struct {
	hash uint64
	size int
}

var (
	seed  = maphash.MakeSeed()
	known sync.Map // from key to a weak.Pointer to the slice's first byte
)

// Bytes returns a slice that equals b. That is an earlier argument if one is still in use, so neither b nor
// the result may be changed afterwards. It keeps no slice alive.
func Bytes(b []byte) []byte {
	if len(b) < worthSharing {
		return b
	}
	k := key{maphash.Bytes(seed, b), len(b)}
	if earlier, found := known.Load(k); found {
		first := earlier.(weak.Pointer[byte]).Value()
		if first != nil && bytes.Equal(unsafe.Slice(first, k.size), b) {
			return unsafe.Slice(first, k.size)
		}
	}
	pointer := weak.Make(&b[0])
	known.Store(k, pointer)
	runtime.AddCleanup(&b[0], func(k key) { known.CompareAndDelete(k, pointer) }, k)
	return b[:k.size:k.size]
}
