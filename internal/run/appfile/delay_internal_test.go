package appfile

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// Whatever the writer's zone and layout, a header means the writer's instant, or is refused.
func TestTimeHeaderIsNeverMisread(t *testing.T) {
	const minutesInTenYears, quarterHour = 10 * 365 * 24 * 60, 15 * 60
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))

	for _, header := range timeHeaders {
		for _, layout := range slices.Concat(idLayouts, otherLayouts) {
			zone := time.FixedZone("", quarterHour*(random.IntN(100)-48))
			if strings.HasSuffix(layout, "UTC") || strings.HasSuffix(layout, "GMT") || strings.HasSuffix(layout, "Z07") {
				zone = time.UTC
			}
			at := time.Date(2027, 1, 1, 0, random.IntN(minutesInTenYears), 0, 0, zone)
			headers := map[string]string{header.name: at.Format(layout)}

			err := normalizeTimeHeaders(headers)

			if hasZone := zone == time.UTC || strings.Contains(layout, "07"); !hasZone {
				require.ErrorContains(t, err, "has no time zone; in SQL, write strftime", layout)
				continue
			}
			require.NoError(t, err, layout)
			got, err := time.Parse(time.RFC3339, headers[header.name])
			require.NoError(t, err, layout)
			require.WithinDuration(t, at, got, 0, layout)
		}
	}
}

func TestDelayIsNotReadAsATime(t *testing.T) {
	const hourInSeconds, weekInMilliseconds = "3600", "604800000"

	for _, delay := range []string{hourInSeconds, weekInMilliseconds, "0", "-1"} {
		err := normalizeTimeHeaders(map[string]string{"not_before": delay})

		require.ErrorContains(t, err, "is not a time in or after 2020")
	}
}

func TestTimeHeaderInRFC3339KeepsItsBytes(t *testing.T) {
	const text = "2027-01-31T10:00:00.500+05:30"
	headers := map[string]string{"not_before": text}

	require.NoError(t, normalizeTimeHeaders(headers))

	require.Equal(t, text, headers["not_before"])
}
