// Package browser has no code: its tests drive the status pages in a real browser. It is
// a module of its own, so that users of outlog do not get their dependencies.
package browser
