// Package endings tests that consumer.Then and Route.OnDead record exactly once, on whole nodes: a ledger of payments
// through random failures, timeouts, retries, resets, restores, kills and power cuts.
package endings
