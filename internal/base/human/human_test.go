package human

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCount(t *testing.T) {
	for n, want := range map[int64]string{0: "0 rows", 1: "1 row", 999: "999 rows", 1_234_567: "1,234,567 rows", -100_000: "-100,000 rows"} {
		require.Equal(t, want, Count(n, "row", "rows"))
	}
}

func TestDuration(t *testing.T) {
	for given, want := range map[string]string{
		"-1s": "0s", "0s": "0s", "1ns": "1ms", "999.9ms": "999ms", "1s": "1s", "1.59s": "1.5s", "5.9s": "5s", "59.9s": "59s",
		"1m": "1m", "10m30s": "10m 30s", "1h0m59s": "1h", "47h59m": "47h 59m", "48h": "2d", "75h": "3d 3h",
	} {
		d, err := time.ParseDuration(given)
		require.NoError(t, err)
		require.Equal(t, want, Duration(d), given)
	}
}

func TestSize(t *testing.T) {
	for n, want := range map[int64]string{-1: "unknown", 0: "0 B", 1023: "1023 B", 1536: "1.5 KiB", 232 << 20: "232 MiB", 1 << 51: "2048 TiB"} {
		require.Equal(t, want, Size(n))
	}
}
