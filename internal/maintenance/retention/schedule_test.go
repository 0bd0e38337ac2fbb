package retention_test

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/maintenance/retention"
)

// live runs the loop of a process for some time.
func (r *rig) live(o retention.LoopOptions, d time.Duration) {
	o.Logger = slog.New(slog.DiscardHandler)
	ctx, cancel := context.WithTimeout(r.t.Context(), d)
	defer cancel()
	retention.NewLoop(r.db, r.log, o).Run(ctx)
}

// once runs the loop of a process that asks for one round.
func (r *rig) once(o retention.LoopOptions) {
	o.Logger = slog.New(slog.DiscardHandler)
	ctx, cancel := context.WithCancel(r.t.Context())
	o.Requests = make(retention.RoundRequests)
	var loop sync.WaitGroup
	loop.Go(func() { retention.NewLoop(r.db, r.log, o).Run(ctx) })
	o.Requests.RunRound(ctx)
	cancel()
	loop.Wait()
}

// TestShortLivedProcessesPrune: only a process that follows a brief one prunes before its first minute has passed.
func TestShortLivedProcessesPrune(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, o := newRig(t), retention.LoopOptions{Options: older(day)}
		r.live(o, 90*time.Second)
		r.append(10, 2*day)
		r.live(o, 5*time.Second)
		require.Equal(t, 10, r.left())
		for range 2 {
			r.append(10, 2*day)
			r.live(o, 5*time.Second)
			require.Zero(t, r.left())
		}
	})
}

// TestShortLivedProcessesArchive: the hour that a few events wait for their file counts across processes.
func TestShortLivedProcessesArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, o := newRig(t), retention.LoopOptions{Options: older(day)}
		o.Archive, _ = r.archive(retention.NDJSON)
		r.append(10, 2*day)
		for _, left := range []int{10, 10, 0} {
			r.once(o)
			require.Equal(t, left, r.left())
			time.Sleep(40 * time.Minute)
		}
	})
}

// scatter leaves copies of deleted rows in a table that pruning does not know.
func (r *rig) scatter() {
	r.exec(`CREATE TABLE IF NOT EXISTS other (k TEXT PRIMARY KEY) WITHOUT ROWID; DELETE FROM other;
		WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
		INSERT INTO other SELECT (i * 7919 % 3001) || printf('%.*c', i % 40, 'x') || iif(i % 3, 'kept', 'gone!') FROM n;
		DELETE FROM other WHERE k GLOB '*!'`)
	require.True(r.t, r.hasRemains())
}

func (r *rig) hasRemains() bool {
	_, err := r.db.Reader().Exec(`PRAGMA wal_checkpoint(TRUNCATE)`)
	require.NoError(r.t, err)
	data, err := os.ReadFile(r.db.Path())
	require.NoError(r.t, err)
	return bytes.Contains(data, []byte("gone!"))
}

// TestPruneErasesEveryTable, even if no event has expired.
func TestPruneErasesEveryTable(t *testing.T) {
	r := newRig(t)
	r.scatter()
	r.prune(older(day))
	require.False(t, r.hasRemains())
}

// TestErasureFollowsCommits, unless a Go program keeps all events.
func TestErasureFollowsCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.scatter()
		r.live(retention.LoopOptions{}, 90*time.Second)
		require.True(t, r.hasRemains())
		_, pass := r.loop(retention.LoopOptions{Options: older(day)})
		pass(3 * time.Minute)
		require.False(t, r.hasRemains())
		r.scatter()
		pass(time.Minute)
		require.False(t, r.hasRemains())
	})
}

// TestErasureContinuesAfterARestart: a round reads only the next 16 MiB, but a run that cron starts
// less often reads more.
func TestErasureContinuesAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, o := newRig(t), retention.LoopOptions{Options: older(day)}
		r.scatter()
		r.exec(`CREATE TABLE large AS SELECT zeroblob(20 << 20)`)
		r.live(o, 90*time.Second)
		require.True(t, r.hasRemains())
		r.once(o)
		require.False(t, r.hasRemains())

		r.live(o, 90*time.Second)
		for range 2 {
			r.scatter()
			time.Sleep(10 * time.Minute)
			r.once(o)
			require.False(t, r.hasRemains())
		}
	})
}

// TestForgetKeepsWhatIsReadAgain: old texts of the history go, except for a notification's summary and a reset's arguments.
func TestForgetKeepsWhatIsReadAgain(t *testing.T) {
	r := newRig(t)
	r.exec(`INSERT INTO outlog_attempts (outcome, error, at) VALUES ('reset', '{}', 1), ('notified', 'well', 1), ('paused', 'why', 1), ('resumed', '', 1)`)
	r.once(retention.LoopOptions{ForgetAfter: day, HistoryAge: -1})
	var texts string
	require.NoError(t, r.db.Reader().QueryRow(`SELECT group_concat(error ORDER BY id) FROM outlog_attempts`).Scan(&texts))
	require.Equal(t, "{},well,[forgotten],", texts)
}
