package private

import "context"

type commandKey struct{}

// AsCommand returns a context for a command that opens a node for a moment. Such a node lacks the options
// of the log's program, so it records nothing about them.
func AsCommand(ctx context.Context) context.Context {
	return context.WithValue(ctx, commandKey{}, true)
}

// IsCommand reports whether ctx comes from AsCommand.
func IsCommand(ctx context.Context) bool { return ctx.Value(commandKey{}) != nil }
