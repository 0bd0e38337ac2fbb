package kind

import (
	"errors"
	"time"
)

// Limits that hold for every kind.
const (
	MaxConcurrency = 1024
	DefaultTimeout = 30 * time.Second // of an attempt
	LongestAttempt = 24 * time.Hour   // of a timeout or a lease
	MinRetryAfter  = time.Second      // the shortest delay that a receiver can ask for
)

// ReadBytes limits how much of an answer a sender holds in memory.
const ReadBytes = 64 << 10

// ErrTimeout is the cause of a context that ended with the target's timeout.
var ErrTimeout = errors.New("timed out")
