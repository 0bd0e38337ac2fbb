package goroutine

import (
	"context"
	"reflect"
	"runtime/pprof"
	"unsafe"
)

// Family identifies a goroutine together with its descendants, including the coroutines of iter.Pull. It is the
// address of their profiler labels, which the runtime passes on. A goroutine that sets its labels leaves its Family.
type Family unsafe.Pointer

// CurrentFamily returns the Family of the calling goroutine.
func CurrentFamily() Family { return Family(getLabels()) }

// NewFamily returns a Family without members, which has the same profiler labels as the calling goroutine.
func NewFamily() Family {
	labels := reflect.New(labelsType)
	if current := getLabels(); current != nil {
		labels.Elem().Set(reflect.NewAt(labelsType, current).Elem())
	}
	return Family(labels.UnsafePointer())
}

// Join moves the calling goroutine into a Family, and returns its previous one.
func Join(family Family) (previous Family) {
	previous = CurrentFamily()
	setLabels(unsafe.Pointer(family))
	return previous
}

// labelsType is the unexported type of a goroutine's labels. Package pprof also stores it in a context, so nothing
// here depends on its layout.
var labelsType = func() reflect.Type {
	parent := &keyRecorder{Context: context.Background()}
	ctx := pprof.WithLabels(parent, pprof.Labels())
	return reflect.TypeOf(ctx.Value(parent.key)).Elem()
}()

// keyRecorder is a context that records the last key that it was asked for.
type keyRecorder struct {
	context.Context
	key any
}

func (r *keyRecorder) Value(key any) any {
	r.key = key
	return nil
}

// Go keeps these two functions linkable; see go.dev/issue/67401.

//go:linkname getLabels runtime/pprof.runtime_getProfLabel
func getLabels() unsafe.Pointer

//go:linkname setLabels runtime/pprof.runtime_setProfLabel
func setLabels(unsafe.Pointer)
