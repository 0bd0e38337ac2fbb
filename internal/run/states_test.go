package run

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/engine/delivery"
	"outlog/store"
)

func TestNextAttemptShowsALoneReminder(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.emitWith("1", "Remind", `{}`, notBefore(time.Now().Add(24*time.Hour)))
	s := launch(t, a.config("deliver: { mail: { webhook: "+newReceiver(t).url+" } }\n"))

	page := s.awaitPageText("target/mail", "delayed <b>1</b>")

	require.Regexp(t, `Next attempt(\s|<[^>]*>)*in \d`, page)
}

func TestRunningJobsAreSortedByTheirLeases(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.emit("longest", "Report", `{}`)
	s := launch(t, a.config("deliver: { reports: { pull: true } }\n"))
	s.workerRequest("?lease=1h", "")
	s.awaitPageText("target/reports?state=running", "running <b>1</b>")
	a.emit("newest", "Report", `{}`)
	s.workerRequest("?lease=1h", "")
	s.awaitPageText("target/reports?state=running", "running <b>2</b>")

	// A restart claims the leased events again, in any order.
	require.NoError(t, s.node.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `UPDATE outlog_parked SET started_at = ? - position`, tx.Now().UnixMicro())
		return err
	}))
	running, err := admin.ListDeliveries(t.Context(), s.node.Store(), delivery.Page{State: delivery.Running, Limit: 1})

	require.NoError(t, err)
	require.Equal(t, "longest", running[0].AggregateID)
}
