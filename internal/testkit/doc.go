// Package testkit has helpers for the tests of this module: captured logs, query plans, and
// waits with a limit.
package testkit
