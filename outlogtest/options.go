package outlogtest

import (
	"cmp"
	"time"

	"outlog/consumer"
	"outlog/node"
)

// Option configures the node that New returns.
type Option func(*config)

type config struct {
	node   node.Options
	schema []string
	setup  []func(*node.Node) error
}

// With sets the node's options. Dir and DB are ignored. Synchronous defaults to NORMAL,
// because tests have no power losses, and DrainTimeout defaults to 1 second. Without a
// Logger, warnings and errors go to the output of the test.
func With(o node.Options) Option { return func(c *config) { c.node = o } }

// Schema runs SQL in the new database before the node starts, for example to create the
// tables that handlers write to. An application that has migrations passes them to With
// instead.
func Schema(sql string) Option { return func(c *config) { c.schema = append(c.schema, sql) } }

// Handle adds a consumer to the test's node. If o sets neither BackoffMin nor BackoffMax,
// they default to 1 ms and 10 ms, so that retries do not slow the test.
func Handle(o consumer.Options) Option {
	if o.BackoffMin == 0 && o.BackoffMax == 0 {
		o.BackoffMin, o.BackoffMax = time.Millisecond, 10*time.Millisecond
	}
	return Setup(func(n *node.Node) error { return n.Handle(o) })
}

// Setup calls fn before the node starts, and again after each Reopen. Use it to add
// consumers and checks with the application's own setup function.
func Setup(fn func(*node.Node) error) Option {
	return func(c *config) { c.setup = append(c.setup, fn) }
}

func (c *config) defaults(dir string) {
	o := &c.node
	o.Dir, o.DB = dir, ""
	o.Synchronous = cmp.Or(o.Synchronous, "NORMAL")
	o.DrainTimeout = cmp.Or(o.DrainTimeout, time.Second)
	o.Relay.BackoffMax = cmp.Or(o.Relay.BackoffMax, 50*time.Millisecond)
}
