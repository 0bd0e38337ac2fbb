package cli

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	"outlog/internal/service"
)

// Extras is what only the outlog binary has. A user's program that carries the commands has no
// Extras, and so contains none of their code.
type Extras interface {
	// Shop returns the example order service. fault names a fault that the service injects into
	// itself for `outlog torture`, and is normally "".
	Shop(fault string) *service.Plugin
	Demo(orders, kills int, seed uint64) ChaosTest
	Torture(duration time.Duration, seed uint64) ChaosTest
	// Bench returns an error if the flags are invalid.
	Bench(BenchFlags) (Benchmarks, error)
}

// standaloneCommands are missing in a user's program. They need the Extras, or start their own
// executable, which would be that program.
var standaloneCommands = []string{"run", "serve", "demo", "torture", "bench", "completion"}

// runOnlyCommands concern only `outlog run`. A user's program has them, but its help leaves them out.
var runOnlyCommands = []string{
	"init", "check", "reload", "secret", "config", "intake", "tenants", "capture", "trim", "clear",
}

// extrasKey is the context key for the Extras of the binary that runs a command.
type extrasKey struct{}

func withExtras(ctx context.Context, extras Extras) context.Context {
	return context.WithValue(ctx, extrasKey{}, extras)
}

// extrasOf returns nil in a user's program.
func extrasOf(ctx context.Context) Extras {
	extras, _ := ctx.Value(extrasKey{}).(Extras)
	return extras
}

// isCarried reports whether a user's program carries the commands.
func isCarried(ctx context.Context) bool { return extrasOf(ctx) == nil }

// lacksCommand reports whether name is a command of outlog that this binary does not have.
func lacksCommand(ctx context.Context, name string) bool {
	return isCarried(ctx) && slices.Contains(standaloneCommands, name)
}

// shopOf returns the example order service, or nil in a user's program.
func shopOf(ctx context.Context) *service.Plugin {
	if isCarried(ctx) {
		return nil
	}
	return extrasOf(ctx).Shop("")
}

// commandFields returns the fields of the type commands that this binary has.
func commandFields(ctx context.Context) (fields []reflect.StructField) {
	for field := range reflect.TypeFor[commands]().Fields() {
		name := strings.ToLower(field.Name)
		if lacksCommand(ctx, name) {
			continue
		}
		if name == "check" && carrierOf(ctx).Rehearse != nil {
			field = programCheckField
		} else if isCarried(ctx) && slices.Contains(runOnlyCommands, name) {
			field.Tag += ` hidden:""`
		}
		fields = append(fields, field)
	}
	return fields
}

// newGrammar returns a pointer to a new struct with some fields of the type commands.
func newGrammar(fields ...reflect.StructField) any {
	return reflect.New(reflect.StructOf(fields)).Interface()
}
