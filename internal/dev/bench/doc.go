// Package bench measures outlog against its limits: SQLite and NATS JetStream without
// outlog, doing the same work on the same machine in the same run. A machine's speed
// varies, so each scenario alternates between its sides for several rounds, each time in
// a fresh directory, and reports the median of the rounds' ratios.
//
// Start reading at bench.go, then any scenario.
package bench
