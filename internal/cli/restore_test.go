package cli

import (
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"
)

func TestTimeOfARestoreNeedsAZone(t *testing.T) {
	want := time.Date(2027, 1, 5, 14, 30, 0, 0, time.UTC)
	parseIn := func(zone, text string) (time.Time, error) {
		local, err := time.LoadLocation(zone)
		require.NoError(t, err)
		return parseTime(text, local)
	}

	for _, text := range []string{"2027-01-05T14:30:00Z", "2027-01-05 14:30Z", "2027-01-05 14:30:00 UTC", "2027-01-05 09:30 -05:00"} {
		at, err := parseIn("America/New_York", text)
		require.NoError(t, err)
		require.WithinDuration(t, want, at, 0, text)
	}

	at, err := parseIn("Etc/UTC", "2027-01-05 14:30")
	require.NoError(t, err)
	require.WithinDuration(t, want, at, 0)

	_, err = parseIn("America/New_York", "2027-01-05 14:30")
	require.ErrorContains(t, err, "2027-01-05T14:30:00Z for UTC")
	require.ErrorContains(t, err, "2027-01-05T14:30:00-05:00")
	_, err = parseIn("Europe/London", "2027-01-05 14:30")
	require.ErrorContains(t, err, "needs a zone", "or a script would break in summer")
	_, err = parseIn("Etc/UTC", "2027-01-05 14:30 EST")
	require.ErrorContains(t, err, "invalid time")
}
