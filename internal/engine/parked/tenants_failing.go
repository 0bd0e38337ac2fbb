package parked

import (
	"time"
)

// FailingTenant is a tenant whose calls have failed since its own last success.
type FailingTenant struct {
	Prefix      string
	Since       time.Time // the first of those failures
	IsOvertaken bool      // A call of another tenant has begun since then, and has succeeded.
	IsDown      bool      // A handler or a worker has last reported an outage or a rate limit for it.
}
