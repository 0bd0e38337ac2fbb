// Package broker runs the embedded NATS JetStream server, or connects to an external one. It holds the
// stream to which the log's events are published.
//
// Programs rarely import it. By default the server is inside the process and opens no port. To let other
// programs read the stream, or to use your own server, set [NATS] in the node's options:
//
//	n, err := node.Open(ctx, node.Options{
//		Dir:  "data",
//		NATS: broker.NATS{Name: "orders", Listen: "127.0.0.1:4222", Token: token},
//	})
//
// Package node starts the [Broker], and restarts its server after a failure. The stream is only a copy of
// the log, so a damaged one is rebuilt. README.md explains how.
package broker
