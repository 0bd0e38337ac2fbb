package scheduled

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDayFieldsMeanWhatTheyMeanInACrontab(t *testing.T) {
	daysOfFebruary := map[string][]int{ // In 2027, it begins on a Monday.
		"0 4 1-7 * */7":     {7},
		"0 4 */2 * mon":     {1, 15},
		"0 4 1-31/10 * mon": {1, 8, 11, 15, 21, 22},
		"0 4 13 * fri":      {5, 12, 13, 19, 26},
		"0 4 * * sat-mon/2": {1, 6, 8, 13, 15, 20, 22, 27},
		"0 4 L * *":         {28},
		"*/60 */24 10 * *":  {10},
		"0 0 1 */12 *":      nil,
		"@Weekly":           {7, 14, 21, 28},
		" 0  4 3 FEB * ":    {3},
		"0 4 29 2 */7":      nil, // only every 28 or 40 years
	}

	for expression, want := range daysOfFebruary {
		t.Run(expression, func(t *testing.T) {
			next, err := parseTimes(expression, time.UTC)
			require.NoError(t, err)

			var days []int
			at := next(time.Date(2027, time.January, 31, 23, 59, 0, 0, time.UTC))
			for ; at.Year() == 2027 && at.Month() == time.February; at = next(at) {
				days = append(days, at.Day())
			}

			require.Equal(t, want, days)
			require.NotZero(t, at, "the schedule has a later time")
		})
	}
}

func TestRefusalNamesTheField(t *testing.T) {
	for expression, want := range map[string]string{
		"*/90 * * * *":  `"*/90" is not a valid minute`,
		"0 */48 * * *":  `"*/48" is not a valid hour`,
		"0 0 15W * *":   `"15W" is not a valid day`,
		"0 0 */31 * *":  `"*/31" is not a valid day`,
		"0 0 1 13 *":    `"13" is not a valid month`,
		"0 0 * * fri#3": `"fri#3" is not a valid weekday`,
		"H * * * *":     `"H" is not a valid minute`,
		"0 30 2 * * *":  "must be five fields",
	} {
		_, err := parseTimes(expression, time.UTC)

		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "option")
	}
}
