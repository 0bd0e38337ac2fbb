package dispatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
)

func TestReplayOfAReminderBeginsAtItsDueTime(t *testing.T) {
	dueAt := time.Date(2026, 3, 1, 9, 0, 0, 0, time.UTC)
	reminder := &outbox.Record{CreatedAt: dueAt.AddDate(0, -1, 0), RawHeaders: `{"not_before":"2026-03-01T09:00:00Z"}`}

	require.Equal(t, dueAt, replayTime(reminder, dueAt.Add(time.Second)))
	require.Equal(t, reminder.CreatedAt, replayTime(reminder, dueAt.Add(-time.Hour)), "sent early")
}
