// Package health says whether a log and the node that owns it are healthy. It connects the model in
// package rules with the world:
//
//	Facts and Reporters ─► look.go ─► rules ─► show.go ─► Reasons, for commands, pages and metrics
//	                                    ├────► history.go, saved.go
//	                                    └────► audience.go, for notifications
//
// A part that finds trouble describes it, and names its Kind. Only catalogue.go decides what a kind
// means: its symptom, its level, how long it must last, and which incident it belongs to. No code
// reads a description.
//
// # Invariants, each with its test
//
//  1. Every reason of outlog has a kind of the catalogue (TestOnlyTheCatalogueMakesReasons).
//  2. Only a regular check advances a timer, so asking changes nothing (TestAskingChangesNothing).
//  3. A check that did not end repeats the last reasons (TestSlowCheckKeepsTheLastAnswer).
//  4. While writes fail, only the storage opens an incident (TestOnlyStorageAlarms).
package health
