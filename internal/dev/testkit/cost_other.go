//go:build !unix

package testkit

import (
	"testing"
	"time"
)

// ProcessorTime skips the test.
func ProcessorTime(t testing.TB) time.Duration {
	t.Skip("this system's processor times are too coarse")
	return 0
}
