// Package admin has the queries and actions of an operator, for the commands and the status
// pages. It works on the tables, so the code is the same with and without a running node.
//
// A query reads one snapshot and does not block the writer. An action runs in short
// transactions, each guarded by the state that it expects. So it may be repeated, run twice at
// the same time, or run beside the node: a consumer reads the tables every
// consumer.Options.Poll, and again in the transaction of every batch.
//
// selector.go decides which deliveries an action changes; most other files are named after their command.
package admin
