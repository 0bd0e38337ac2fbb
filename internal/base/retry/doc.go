// Package retry has helpers for handling repeated failures: delays with backoff (backoff.go),
// truncating and grouping error texts (errors.go), tracking an outage (outage.go), and limiting how
// often a warning is logged (log_limiter.go).
package retry
