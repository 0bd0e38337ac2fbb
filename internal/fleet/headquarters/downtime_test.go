package headquarters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDowntimeDoesNotCountAsSilence(t *testing.T) {
	at := func(clock string) time.Time {
		parsed, err := time.Parse(time.TimeOnly, clock)
		require.NoError(t, err)
		return parsed
	}

	for _, c := range []struct{ name, silentSince, downSince, now, want string }{
		{"a long downtime adds the longest backoff", "09:50:00", "10:00:00", "10:30:00", "10:22:00"},
		{"a short downtime adds a backoff of its own length", "09:50:00", "10:00:00", "10:00:10", "09:50:20"},
		{"a second restart adds no second backoff", "10:32:00", "10:30:00", "10:35:00", "10:37:00"},
	} {
		s := silence{start: at(c.silentSince), headquartersLastUpAt: at(c.downSince)}
		require.Equal(t, at(c.want), s.startWithoutDowntime(at(c.now)), c.name)
	}
}
