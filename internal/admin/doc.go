// Package admin implements an operator's queries and actions, for the commands and the console.
// It works directly on the tables, so the code is the same with and without a running node.
//
// A query reads one snapshot and does not block the writer. An action runs in short
// transactions, each guarded by the state that it expects. So an action may be repeated, run
// twice at the same time, or run while the node is running. A consumer notices the change
// because it reads the tables every consumer.Options.Poll, and again in the transaction of every
// batch.
//
// selector.go decides which deliveries an action changes, and reasons.go says why a delivery
// waits. Most other files are named after their command.
package admin
