// Package scheduled runs the schedules of a node. It appends a run when its time comes, and nothing
// before that, so nothing has to be withdrawn when a schedule changes or is removed.
//
// Start at source.go, which decides what is due. README.md has the rules, each with its file and its test.
package scheduled
