package shape

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
)

// TypeName returns the name under which a type is recorded, or "" for nil or a struct without a name. It has the
// import path, because the producer's events.Paid and a consumer's need not be one type.
func TypeName(t reflect.Type) string {
	if t == nil || strings.Contains(t.String(), "struct {") {
		return ""
	}

	named := t
	for named.Name() == "" && slices.Contains(containerKinds, named.Kind()) {
		named = named.Elem()
	}
	return strings.Replace(ShortName(t), named.String(), named.PkgPath()+"."+named.Name(), 1)
}

var containerKinds = []reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map}

// ShortName returns a type's name as the program's source has it.
func ShortName(t reflect.Type) string { return strings.TrimLeft(t.String(), "*") }

// Definition says that a program has a Go type for the payloads of an event type.
type Definition struct{ EventType, TypeName string }

// definitions has each Definition of the process, and whether a package's variable has it.
var definitions sync.Map

// Define records a call of event.Define.
func Define(eventType string, goType reflect.Type) {
	definition := Definition{EventType: eventType, TypeName: TypeName(goType)}
	if _, isKnown := definitions.Load(definition); !isKnown {
		definitions.LoadOrStore(definition, isInitializing())
	}
}

// Lookup reports whether the process has made a definition, and whether that was in a package's initialization. Any
// other may belong to another release, because a test runs several in one process.
func (d Definition) Lookup() (isMade, isInPackage bool) {
	value, isMade := definitions.Load(d)
	return isMade, value == true
}

// isInitializing reports whether one of the callers is a package's initializer or an init function.
func isInitializing() bool {
	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for {
		frame, hasMore := frames.Next()
		if strings.HasPrefix(frame.Function, "runtime.doInit") {
			return true
		}
		if !hasMore {
			return false
		}
	}
}
