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

// With takes these options for the node. Its Dir and DB are set by this package;
// Synchronous is NORMAL unless given, because tests have no power cuts;
// DrainTimeout is 1 s unless given.
func With(o node.Options) Option { return func(c *config) { c.node = o } }

// Schema runs SQL in the new database, before the node runs: the tables that
// handlers write to. An application with migrations passes them to With.
func Schema(sql string) Option { return func(c *config) { c.schema = append(c.schema, sql) } }

// Handle adds a consumer. If it sets neither BackoffMin nor BackoffMax, they are
// 1 ms and 10 ms, so that a test in real time does not wait for them.
func Handle(o consumer.Options) Option {
	if o.BackoffMin == 0 && o.BackoffMax == 0 {
		o.BackoffMin, o.BackoffMax = time.Millisecond, 10*time.Millisecond
	}
	return Setup(func(n *node.Node) error { return n.Handle(o) })
}

// Setup calls fn before the node runs, and again after Reopen: for an
// application's own way to add its consumers and checks.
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
