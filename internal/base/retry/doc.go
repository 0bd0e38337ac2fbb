// Package retry holds what the relay, the consumers and others share after a failed
// attempt: how long to wait (backoff.go), how to keep and group the error (errors.go), and
// since when a failure repeats (outage.go).
package retry
