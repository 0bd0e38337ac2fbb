package run

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
)

func TestCancellationMovesWithALeaseAtARestart(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	s := launch(t, a.config("deliver: { reports: { pull: true, types: [Placed, Paid] } }\n"))
	a.emit("7", "Placed", `{}`)
	job := s.workerRequest("?lease=1h&wait=2m", "")
	eventID := job.Events[0].EventID

	noWait, stopWaiting := context.WithCancel(t.Context())
	stopWaiting()
	result, err := admin.Cancel(t.Context(), noWait, s.node.Store(), "", eventID, "")
	require.NoError(t, err)
	require.Equal(t, admin.CancelUndecided, result.State)

	s.stop()
	s = launch(t, a.config(`deliver:
  reports: { pull: true, types: [Paid] }
  books: { pull: true, types: [Placed], formerly: reports }
`))
	require.Equal(t, 1, s.count(`SELECT count(*) FROM outlog_cancellations WHERE consumer = 'books'`))

	s.workerRequest("/nack", job.receipts())
	s.awaitPageText("event/"+eventID, "It was cancelled")
}
