package retry

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestJitterIsFull: the delay is anything between nothing and a bound that
// doubles up to the top, and does not wrap around on the way.
func TestJitterIsFull(t *testing.T) {
	for _, tc := range []struct {
		low, top time.Duration
		n        int
		bound    time.Duration
	}{
		{time.Second, time.Minute, 1, time.Second},
		{time.Second, time.Minute, 4, 8 * time.Second},
		{time.Second, time.Minute, 7, time.Minute},
		{time.Second, time.Minute, 1000, time.Minute},
		{time.Hour, 24 * time.Hour, 25, 24 * time.Hour},
		{time.Nanosecond, 1<<63 - 2, 62, 1 << 61},
	} {
		var least, most time.Duration = tc.bound, 0
		for range 2000 {
			d := FullJitter(tc.low, tc.top, tc.n)
			require.GreaterOrEqual(t, d, time.Duration(0))
			require.LessOrEqual(t, d, tc.bound)
			least, most = min(least, d), max(most, d)
		}
		require.Less(t, least, tc.bound/10, "%+v", tc)
		require.Greater(t, most, tc.bound/10*9, "%+v", tc)
	}
}

func TestBackoffDoublesUpToItsLimit(t *testing.T) {
	const first, limit = 100 * time.Millisecond, 5 * time.Minute
	longestByFailures := map[int]time.Duration{1: first, 2: 2 * first, 5: 16 * first, 13: limit, 1000: limit}

	for failures, longest := range longestByFailures {
		delay := Backoff(first, limit, failures)

		require.LessOrEqual(t, delay, longest)
		require.GreaterOrEqual(t, delay, longest*4/5)
	}
}

func TestFingerprintGroupsErrors(t *testing.T) {
	same := Fingerprint(0, `order 01JABCDEF0 of "anna" failed after 3 tries at 0xc000123`)
	require.Equal(t, same, Fingerprint(0, `order 01JXYZ9990 of "bert" failed after 12 tries at 0xc000999`+"\nstack"))
	require.NotEqual(t, same, Fingerprint(0, `order 01JABCDEF0 of "anna" was lost after 3 tries at 0xc000123`))
	require.Len(t, same, 12)
}

func TestShortenKeepsValidText(t *testing.T) {
	s := TruncateError(strings.Repeat("é", MaxErrorBytes))
	require.LessOrEqual(t, len(s), MaxErrorBytes+3)
	require.Equal(t, "a\uFFFDb", TruncateError("a\xffb"))
}
