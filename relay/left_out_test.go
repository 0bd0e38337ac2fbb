package relay_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/relay"
)

func TestRebuildReportsTheRemindersThatItLeavesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, stream, lines := newFixture(t), &fakeStream{}, &testkit.Lines{}
		opts := relay.Options{MaxAge: time.Minute, WindowRows: 10, Logger: lines.Logger()}
		rebuild := func() {
			*stream = fakeStream{}
			f.appendEvents(1)
			f.publishAll(stream, opts)
		}
		f.appendDelayed("reminder", 5*time.Minute)
		f.appendEvents(30)
		_, stop := f.startRelay(stream, opts)
		time.Sleep(5*time.Minute + 10*time.Second)
		stop()

		rebuild()
		require.Equal(t, 1, lines.With("events=1 first_positions=1 "))
		require.Equal(t, 1, lines.With("raise StreamMaxAge to 2 days"))

		opts.MaxAge = 2 * 24 * time.Hour
		rebuild()
		require.Contains(t, f.verifiedStream(stream), "reminder/1")
		require.Equal(t, 1, lines.With("lacks reminders"), "the second rebuild leaves nothing out")
	})
}
