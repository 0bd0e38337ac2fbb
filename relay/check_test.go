package relay_test

import (
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"outlog/relay"
)

// TestCheckGrowsWithTheLog lets the log grow to 32 times its size. The check may read 32 times
// as many pages, and twice that because the trees get deeper. A check in which each publication
// scans the rest of the log would read a thousand times as many.
func TestCheckGrowsWithTheLog(t *testing.T) {
	if testing.Short() {
		t.Skip("much work of one goroutine")
	}
	const smallLog, growth = 400, 32
	f := newFixture(t)

	f.appendPublished(smallLog)
	smallPages := f.pagesReadByCheck()
	f.appendPublished((growth - 1) * smallLog)
	largePages := f.pagesReadByCheck()

	t.Logf("%d pages, then %d", smallPages, largePages)
	require.Greater(t, largePages, smallPages)
	require.Less(t, largePages, 2*growth*smallPages)
}

// appendPublished appends n events, and records them as published in groups of ten.
func (f *relayFixture) appendPublished(n int) {
	f.appendEvents(n)
	f.exec(`INSERT INTO outlog_publications
		SELECT min(position), max(position), min(position), max(position), 1 FROM outbox WHERE position > ?
		 GROUP BY (position - 1) / 10`, f.appended-n)
	f.exec(`UPDATE outlog_relay SET position = (SELECT max(position) FROM outbox)`)
}

// pagesReadByCheck returns how often the check asks SQLite's cache for a page. Unlike a duration,
// this is the same on every machine.
func (f *relayFixture) pagesReadByCheck() (pages int) {
	db, err := sql.Open("sqlite", f.db.Path())
	require.NoError(f.t, err)
	defer db.Close()
	conn, err := db.Conn(f.t.Context())
	require.NoError(f.t, err)
	defer conn.Close()

	for range 2 { // the first run also reads the schema
		_, err = relay.Checks[0].Run(f.t.Context(), conn)
		require.NoError(f.t, err)
		require.NoError(f.t, conn.Raw(func(c any) error {
			hits, _, err := c.(sqlite.DBStatus).Status(sqlite.DBStatusCacheHit, true)
			misses, _, missErr := c.(sqlite.DBStatus).Status(sqlite.DBStatusCacheMiss, true)
			pages = hits + misses
			return errors.Join(err, missErr)
		}))
	}
	return pages
}
