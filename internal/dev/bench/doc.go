// Package bench compares outlog with its baselines: SQLite and NATS JetStream without outlog,
// doing the same work on the same machine in the same run. A machine's speed varies, so each
// scenario alternates between its variants for several rounds, each time in a fresh directory,
// and reports the median of the rounds' ratios.
//
// Start reading at bench.go and rounds.go, and then any scenario.
package bench
