package units

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "-1ns": -1, "1h30m": 90 * time.Minute, "30d": 30 * day, "30 days": 30 * day, "1 Day": day, "2w": 14 * day, "1.5d": 36 * time.Hour,
		"1d12h": 36 * time.Hour, "1 hour 30 min": 90 * time.Minute, "12H": 12 * time.Hour, "200 ms": 200 * time.Millisecond, "6m": 6 * time.Minute,
	} {
		got, err := ParseDuration(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for text, want := range map[string]string{
		"": "such as", "30": "such as", "d": "such as", "-1d": "such as", "1d-5h": "such as", "99999d": "such as", "9999999999w": "such as", "60000d60000d": "such as",
		"5x": "such as", "3M": "months and years", "1y": "months and years", "6 months": "months and years", "1,5h": "decimal point",
	} {
		_, err := ParseDuration(text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestParseSize(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "1.5GB": 15e8, "20 GiB": 20 << 30, "1,048,576": 1 << 20, "1,024": 1024, "1,000,000 KB": 1e9} {
		got, err := ParseSize(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for text, want := range map[string]string{"1,5GB": "ambiguous", "0,01GB": "ambiguous", "1,500GB": "ambiguous", "1,5": "ambiguous", "": "such as", "-1": "such as", "10000000TB": "such as"} {
		_, err := ParseSize(text)
		require.ErrorContains(t, err, want, text)
	}
}
