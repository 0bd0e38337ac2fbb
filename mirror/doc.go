// Package mirror keeps a read-only copy of another node's log, for reports or a search index on another
// machine. Consumers work there as they do next to the original log. To handle another service's events
// and reply with your own, use [outlog/node.Subscription] instead.
//
//	stats, err := node.Open(ctx, node.Options{
//		Dir:    "data",
//		NATS:   broker.NATS{URL: sourceURL, Name: "orders"}, // The source has this Name.
//		Mirror: mirror.Options{Log: sourceLogID},            // `outlog status` shows the id at the source.
//	})
//
// Most programs need only these names:
//
//   - [Options] names the log to copy.
//   - [ErrGap] ends the node's Run if the stream lacks the next events.
//   - [ErrDiverged] ends it if the source has another history, as after a restore.
//
// Package node runs the mirror, so programs rarely need [New]. README.md explains how it works.
package mirror
