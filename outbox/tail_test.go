package outbox

import (
	"context"
	"database/sql/driver"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

func open(t testing.TB) *Log {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Synchronous: "NORMAL"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	l, err := Open(t.Context(), db)
	require.NoError(t, err)
	return l
}

func (l *Log) add(t testing.TB, n int) {
	for range n {
		require.NoError(t, l.db.Update(context.Background(), func(tx *store.Tx) error {
			_, err := l.Append(context.Background(), tx, Event{AggregateType: "a", AggregateID: l.db.NewID(), Type: "T", Data: 1})
			return err
		}))
	}
}

func positions(rows []Record) (p []int64) {
	for _, r := range rows {
		p = append(p, r.Position)
	}
	return p
}

// TestTailServesWhatWasRead removes the rows under the tail: what it returns
// then is what it kept.
func TestTailServesWhatWasRead(t *testing.T) {
	l := open(t)
	l.add(t, 10)
	read := func(after int64, p Page) []int64 {
		rows, err := l.Follow(t.Context(), after, p)
		require.NoError(t, err)
		return positions(rows)
	}
	require.Equal(t, []int64{3, 4, 5, 6}, read(2, Page{Rows: 4}))
	require.NoError(t, l.db.Update(t.Context(), func(tx *store.Tx) error {
		if _, err := tx.ExecContext(t.Context(), `UPDATE outlog_meta SET pruned_through = 8`); err != nil {
			return err
		}
		_, err := tx.ExecContext(t.Context(), `DELETE FROM outbox WHERE position <= 8`)
		return err
	}))
	require.Equal(t, []int64{3, 4, 5, 6}, read(2, Page{}))
	require.Equal(t, []int64{5, 6}, read(4, Page{Rows: 3}))
	require.Equal(t, []int64{4, 5}, read(3, Page{Through: 5}))
	require.Equal(t, []int64{4}, read(3, Page{Bytes: 1}))
	require.Equal(t, []int64{9, 10}, read(1, Page{}), "position 2 was not read before: the log is asked")
	require.Equal(t, []int64{9, 10}, read(6, Page{}))
	require.Empty(t, read(10, Page{}))
	require.Empty(t, read(3, Page{Through: 3}))
}

// TestTailJoinsPages: a reader that lags gets what others read in small pieces at once,
// and keeps it while the tail goes on.
func TestTailJoinsPages(t *testing.T) {
	var l tailCache
	for i := range int64(10) {
		l.add(3*i, []Record{{Position: 3*i + 1, Payload: []byte("12")}, {Position: 3*i + 3, Payload: []byte("34")}})
	}
	l.add(0, []Record{{Position: 1}, {Position: 3}}) // a reader far below
	require.Equal(t, []int64{4, 6, 7, 9, 10}, positions(l.get(3, Page{Rows: 5})))
	require.Equal(t, []int64{3, 4, 6, 7}, positions(l.get(2, Page{Through: 8})))
	require.Equal(t, []int64{3, 4, 6}, positions(l.get(1, Page{Bytes: 5})))
	found := l.get(0, Page{})
	require.Len(t, found, 20)
	_ = append(found, Record{Position: -1})
	l.add(12, []Record{{Position: 30}, {Position: 31}})
	require.Equal(t, []int64{30, 31}, positions(l.get(28, Page{})))
	l.add(50, []Record{{Position: 51}})
	require.Empty(t, l.get(31, Page{}), "position 40 may be there")
	require.Equal(t, []int64{51}, positions(l.get(50, Page{})))
}

// TestTailNeverSkips reads at random while events are appended: whatever the
// pages hold, a follower that goes on after the last row it got sees every
// position.
func TestTailNeverSkips(t *testing.T) {
	t.Parallel()
	l := open(t)
	const events = 500
	ctx := testkit.Limited(t)
	var wg sync.WaitGroup
	wg.Go(func() { l.add(t, events) })
	for follower := range 4 {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(1, uint64(follower)))
			for at := int64(0); at < events; {
				rows, err := l.Follow(ctx, at, Page{Rows: rng.IntN(50), Bytes: rng.IntN(2000)})
				if err != nil {
					t.Error(err)
					return
				}
				for _, r := range rows {
					if at++; r.Position != at {
						t.Errorf("follower %d got position %d, want %d", follower, r.Position, at)
						return
					}
				}
				if rng.IntN(20) == 0 {
					at -= min(at, rng.Int64N(500))
				}
			}
		})
	}
	wg.Wait()
}

func TestTailIsBounded(t *testing.T) {
	var l tailCache
	for i := range int64(1000) {
		l.add(i, []Record{{Position: i + 1, Payload: make([]byte, maxTailBytes/100-recordOverheadBytes)}})
	}
	require.Len(t, l.get(900, Page{}), 100)
	require.Empty(t, l.get(899, Page{}))
	l.add(1000, []Record{{Position: 1001, Payload: make([]byte, maxTailBytes)}})
	require.Empty(t, l.records)
	require.Zero(t, l.bytes)
	l.add(1001, []Record{{Position: 1002}})
	require.Equal(t, []int64{1002}, positions(l.get(1001, Page{})))
}

// TestPageIsARangeOfRowids pins how the log is read.
func TestPageIsARangeOfRowids(t *testing.T) {
	l := open(t)
	require.Equal(t, []string{"SEARCH outbox USING INTEGER PRIMARY KEY (rowid>? AND rowid<?)"}, testkit.QueryPlan(t, l.db.Reader(), l.pageQuery, 1, 2))
}

// TestReadIsPlannedOnce: the relay and the consumers ask for pages of different
// sizes.
func TestReadIsPlannedOnce(t *testing.T) {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Readers: 2})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	l, err := Open(t.Context(), db)
	require.NoError(t, err)
	plans := 0
	c, err := private.Reader(db).Conn(t.Context())
	require.NoError(t, err)
	require.NoError(t, c.Raw(func(dc any) error {
		inner := dc.(interface{ Unwrap() driver.Conn }).Unwrap()
		return inner.(sqlite.AuthorizerRegisterer).RegisterAuthorizer(func(a sqlite.AuthorizerActionCode, _, _, _, _ string) sqlite.AuthorizerReturnCode {
			if a == sqlite.AuthSelect {
				plans++
			}
			return sqlite.AuthorizerOK
		})
	}))
	require.NoError(t, c.Close())
	for i := range 10 {
		_, err := l.Read(t.Context(), int64(i), Page{Rows: 10 * i, Through: int64(100 * i)})
		require.NoError(t, err)
	}
	require.Equal(t, 1, plans)
}

func TestReadAheadKeepsOnePageReady(t *testing.T) {
	l := open(t)
	l.add(t, 10)
	_, err := l.Follow(t.Context(), 0, Page{Rows: 3})
	require.NoError(t, err)
	for range 2 {
		l.ReadAhead(t.Context(), 3, 3)()
		require.Equal(t, []int64{4, 5, 6}, positions(l.tail.get(3, Page{})))
	}
}
