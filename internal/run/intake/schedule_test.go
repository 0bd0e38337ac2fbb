package intake_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// countedSource is a file whose changes the test announces, so that it works in virtual time.
type countedSource struct {
	*appfile.File
	written                 chan struct{} // capacity 1
	audits, removals, waits int
	refuse                  bool // the next removal
}

func (s *countedSource) Follow(ctx context.Context, from int64) (intake.Batch, error) {
	select {
	case <-s.written:
	default:
	}
	b, err := s.File.Read(ctx, from)
	b.Modified = time.Now()
	return b, err
}

func (s *countedSource) Read(ctx context.Context, from int64) (intake.Batch, error) {
	s.audits++
	return s.File.Read(ctx, from)
}

func (s *countedSource) Remove(ctx context.Context, rows []intake.RowRef) (deleted, done int, err error) {
	if s.removals++; s.refuse {
		s.refuse = false
		return 0, 0, errors.New("no proof")
	}
	return s.File.Remove(ctx, rows)
}

func (s *countedSource) Changed() bool { return len(s.written) > 0 }

func (s *countedSource) Wait(ctx context.Context, _ intake.WaitObserver) {
	s.waits++
	select {
	case <-s.written:
		s.written <- struct{}{}
	case <-ctx.Done():
	}
}

// TestPassesAreRare: at one row a second, rows are deleted and audited every ten seconds. Many rows
// are deleted within a second, and rows that wait for a target cause no work until it moves.
func TestPassesAreRare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newIntakeFixture(t, store.Options{})
		f.setCursor("crm", everything)
		file, err := appfile.New(appfile.Options{Path: f.path, Trim: true})
		require.NoError(t, err)
		source := &countedSource{File: file, written: make(chan struct{}, 1)}
		in, err := intake.New(f.db, f.log, source, intake.Options{})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- in.Run(ctx) }()
		defer func() { stop(); require.NoError(t, <-done) }()
		sleep := func(d time.Duration) { time.Sleep(d); synctest.Wait() }
		commit := func(rows, seconds int) {
			for range seconds {
				synctest.Wait()
				for range rows {
					f.insert(1, `{}`)
				}
				source.written <- struct{}{}
				sleep(time.Second)
			}
		}

		commit(1, 20)
		source.audits, source.removals = 0, 0
		commit(1, 40)
		require.Equal(t, []int{4, 4}, []int{source.audits, source.removals})
		commit(100, 1)
		require.Len(t, f.rows(), 1, "many rows do not wait")

		commit(1, 20)
		for source.refuse = true; source.refuse; {
			commit(1, 1)
		}
		source.removals = 0
		commit(1, 4)
		require.GreaterOrEqual(t, source.removals, 2, "after a refusal the pauses are short again")

		commit(1, 20)
		sleep(time.Minute)
		source.removals = 0
		commit(1, 3)
		require.GreaterOrEqual(t, source.removals, 2, "after a quiet time the pauses are short again")

		f.setCursor("crm", 0)
		commit(1, 3)
		sleep(time.Minute)
		source.waits = 0
		sleep(time.Minute)
		require.Zero(t, source.waits, "nothing is polled")
		require.Greater(t, len(f.rows()), 3)
		f.setCursor("crm", everything)
		sleep(time.Second)
		require.Len(t, f.rows(), 1, "the target has moved")
	})
}

// undatedSource is a file whose modification time never changes.
type undatedSource struct{ *appfile.File }

func (s undatedSource) Follow(ctx context.Context, from int64) (intake.Batch, error) {
	batch, err := s.File.Follow(ctx, from)
	batch.Modified = time.Unix(1_800_000_000, 0)
	return batch, err
}

// TestRowBelowTheCursorWithoutANewModificationTime checks that an audit follows every commit. In WAL
// mode, a commit becomes visible some time after its last write.
func TestRowBelowTheCursorWithoutANewModificationTime(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	var err error
	f.intake, err = intake.New(f.db, f.log, undatedSource{f.file}, intake.Options{From: intake.Beginning})
	require.NoError(t, err)
	f.insert("1", "{}")
	f.importAll()

	f.exec(`INSERT INTO outbox (id, aggregate_type, aggregate_id, type, payload) VALUES (-1, 'order', '2', 'OrderPlaced', '{}')`)
	for more := true; more; {
		more, err = f.intake.Step(t.Context())
		require.NoError(t, err)
	}
	require.Len(t, f.events(), 2)
}
