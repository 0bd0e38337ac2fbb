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
	r := newLog(t)
	r.published(400)
	small := r.pagesOfCheck()
	r.published(31 * 400)
	big := r.pagesOfCheck()
	t.Logf("%d pages, then %d", small, big)
	require.Greater(t, big, small)
	require.Less(t, big, 64*small)
}

// published adds n events and says that ten at a time were published.
func (r *rig) published(n int) {
	r.append(n)
	r.exec(`INSERT INTO outlog_publications
		SELECT min(position), max(position), min(position), max(position), 1 FROM outbox WHERE position > ?
		 GROUP BY (position - 1) / 10`, r.appended-n)
	r.exec(`UPDATE outlog_relay SET position = (SELECT max(position) FROM outbox)`)
}

// pagesOfCheck returns how often the check asks SQLite's cache for a page. Unlike a duration,
// this is the same on every machine.
func (r *rig) pagesOfCheck() (pages int) {
	db, err := sql.Open("sqlite", r.db.Path())
	require.NoError(r.t, err)
	defer db.Close()
	conn, err := db.Conn(r.t.Context())
	require.NoError(r.t, err)
	defer conn.Close()
	for range 2 { // the first run also reads the schema
		_, err = relay.Checks[0].Run(r.t.Context(), conn)
		require.NoError(r.t, err)
		require.NoError(r.t, conn.Raw(func(c any) error {
			hits, _, err := c.(sqlite.DBStatus).Status(sqlite.DBStatusCacheHit, true)
			misses, _, missErr := c.(sqlite.DBStatus).Status(sqlite.DBStatusCacheMiss, true)
			pages = hits + misses
			return errors.Join(err, missErr)
		}))
	}
	return pages
}
