package cli

import "context"

// TestExtras are the Extras of the outlog binary. TestMain sets them, because this package's own
// tests cannot import a package that imports it.
var TestExtras Extras

// run runs a command line as the outlog binary does.
func run(ctx context.Context, args []string, out output) int {
	return execute(withExtras(ctx, TestExtras), args, out)
}
