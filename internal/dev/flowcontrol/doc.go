// Package flowcontrol runs the real dispatcher and log against scripted receivers, in virtual time.
// `go test -v` prints the table of their results.
package flowcontrol
