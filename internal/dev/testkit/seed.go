package testkit

import (
	"cmp"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// Seed returns the seed for a randomized test, and logs it. The seed is 1 unless
// OUTLOG_TEST_SEED sets another, so a test run does not depend on luck. `.ci/full random`
// finds the packages that call Seed, and runs their randomized tests with a new seed.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed, err := seedOfRun()
	require.NoError(t, err, "OUTLOG_TEST_SEED")
	t.Logf("OUTLOG_TEST_SEED=%d", seed)
	return seed
}

func seedOfRun() (uint64, error) {
	return strconv.ParseUint(cmp.Or(os.Getenv("OUTLOG_TEST_SEED"), "1"), 10, 64)
}
