// Package health reports whether a log and the node that owns it are healthy. It collects the facts
// of each stage, passes them to the state machine in package rules, and describes the result:
//
//	Facts and Reporters ─► observe.go ─► rules ─► evaluate.go ─► Reasons (commands, pages, metrics)
//	                                       ├────► history.go, saved.go
//	                                       └────► notifications.go
//
// A stage is a part of a node that can fail, such as a target or the disk. Code that finds a
// problem creates a Reason from a Kind and a description. Only catalogue.go decides what a kind
// means: its symptom, its level, how long it must last, and which incident it belongs to. No code
// parses a description.
//
// Start reading at Watch.Update, which a running node calls every five seconds.
//
// # Invariants, each with its test
//
//  1. Every reason of outlog has a kind from the catalogue (TestOnlyTheCatalogueMakesReasons).
//  2. Only a regular check advances timers; a status request does not (TestQueriesAdvanceNoTimer).
//  3. A check that times out repeats the previous reasons (TestSlowCheckKeepsThePreviousReasons).
//  4. While writes fail, only the storage opens an incident (TestOnlyStorageAlarms).
package health
