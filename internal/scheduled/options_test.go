package scheduled_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/event"
	"outlog/node"
	"outlog/schedule"
)

func TestOpenNamesTheInvalidField(t *testing.T) {
	cases := []struct {
		name   string
		change func(*schedule.Options)
		field  string
	}{
		{"no name", func(s *schedule.Options) { s.Name = "" }, "Name"},
		{"space in the name", func(s *schedule.Options) { s.Name = "night job" }, "Name"},
		{"same name", func(s *schedule.Options) { s.Name = "poll" }, "Name"},
		{"no event", func(s *schedule.Options) { s.Event = event.Type[schedule.Run]{} }, "Event"},
		{"invalid event", func(s *schedule.Options) { s.Event = event.Define[schedule.Run]("", "Due") }, "Event"},
		{"no expression", func(s *schedule.Options) { s.Cron = "" }, "Cron"},
		{"impossible date", func(s *schedule.Options) { s.Cron = "0 0 30 2 *" }, "Cron"},
		{"no location", func(s *schedule.Options) { s.Location = nil }, "Location"},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			second := schedule.Options{Name: "second", Event: pollDue, Cron: "@daily", Location: time.UTC}
			c.change(&second)
			opts := polling("@every 1h")
			opts.Dir = t.TempDir()
			opts.Schedules[0].Location = nil // An interval needs none.
			opts.Schedules = append(opts.Schedules, second)

			_, err := node.Open(t.Context(), opts)

			require.ErrorIs(t, err, node.ErrInvalidOption)
			var invalid *node.OptionsError
			require.ErrorAs(t, err, &invalid)
			require.Len(t, invalid.Refused, 1)
			require.Equal(t, "Schedules[1]."+c.field, invalid.Refused[0].Field)
		})
	}
}
