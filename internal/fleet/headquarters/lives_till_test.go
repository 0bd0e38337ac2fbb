package headquarters_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/service/run"
	"outlog/internal/source/capturestate"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// till is the site of TestRandomFleetLives that is an `outlog run`. Its sales are rows of an
// outbox, rows of a captured table, and posted events.
type till struct {
	*business
	folder, address string
	app             *sql.DB
}

// The ways in which a sale reaches a till's log.
const (
	byRow = iota
	byCapture
	byPost
)

func (l *life) openTill() {
	t := &till{business: &business{shop: &shop{name: "till"}}, folder: l.t.TempDir()}
	l.till = t
	var err error
	t.app, err = sql.Open("sqlite", filepath.Join(t.folder, "app.db")+"?_pragma=busy_timeout(60000)&_pragma=journal_mode(wal)")
	require.NoError(l.t, err)
	l.t.Cleanup(func() { _ = t.app.Close() })
	_, err = t.app.Exec(`CREATE TABLE stock (id INTEGER PRIMARY KEY, sale INTEGER);
		CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT NOT NULL DEFAULT (hex(randomblob(16))), aggregate_type TEXT, aggregate_id TEXT, type TEXT, payload TEXT)`)
	require.NoError(l.t, err)
	if l.at.Listen != "" {
		t.token = l.h.invite(t.name, l.h.hub)
	}
	l.startTill(filepath.Join(l.t.TempDir(), "data"))
	for way := range byPost + 1 {
		l.book(t.business, l.sellAtTill(way))
	}
}

// startTill returns when the till has scanned its captured table.
func (l *life) startTill(dir string) {
	t, link := l.till, fmt.Sprintf("upstream: { site: till, url: %q }", l.at.URL)
	if t.dir = dir; t.token != "" {
		link = "join: file:token"
	}
	for name, text := range map[string]string{"token": t.token,
		run.FileName: fmt.Sprintf("database: app.db\ndir: %q\nhttp: 127.0.0.1:0\ncapture: { stock: { columns: all } }\n%s\n", dir, link)} {
		require.NoError(l.t, os.WriteFile(filepath.Join(t.folder, name), []byte(text), 0o600))
	}
	c, err := run.Read(filepath.Join(t.folder, run.FileName))
	require.NoError(l.t, err)
	c.Relay, c.DrainTimeout = eagerRelay, 100*time.Millisecond
	r, err := run.Open(l.t.Context(), c, run.Options{From: "beginning", Logger: logger(l.t).With("node", t.name)})
	require.NoError(l.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ready, done := make(chan string, 1), make(chan error, 1)
	go func() { done <- r.Run(ctx, func(address string) error { ready <- address; return nil }) }()
	t.stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(l.t, testkit.Receive(l.t, done))
		require.NoError(l.t, r.Close())
	})
	l.t.Cleanup(t.stop)
	t.address = testkit.Receive(l.t, ready)
	db, err := store.OpenReader(l.t.Context(), node.DatabasePath(dir))
	require.NoError(l.t, err)
	defer db.Close()
	eventually(l.t, "the table is scanned", func() bool {
		tables, err := capturestate.List(l.t.Context(), db.Reader())
		return err == nil && tables[0].ScannedAt != nil
	})
}

func (l *life) sellAtTill(way int) []outbox.Event {
	l.sales++
	t, payload := l.till, fmt.Sprintf(`{"sale":%d}`, l.sales)
	var err error
	switch way {
	case byRow:
		_, err = t.app.Exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Sold', ?)`, payload)
	case byCapture:
		_, err = t.app.Exec(`INSERT INTO stock (sale) VALUES (?)`, l.sales)
	case byPost:
		var r *http.Response
		r, err = http.Post("http://"+t.address+"/events", "application/cloudevents+json", strings.NewReader(
			fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"order","subject":"2","type":"Sold","data":%s}`, l.sales, payload)))
		require.NoError(l.t, err)
		require.Less(l.t, r.StatusCode, 300)
		err = r.Body.Close()
	}
	require.NoError(l.t, err)
	return []outbox.Event{{Payload: []byte(payload)}}
}

// backlogAtTill stops the till with up to 9 unsent sales that headquarters knows of, and returns
// the captured ones. The application's table then loses some of the rows; the others are booked.
func (l *life) backlogAtTill() (changes []outbox.Event) {
	t, n := l.till, 1+l.random.IntN(9)
	// A new log sends the table's old rows again. They must not be in the backlog, so a later row has to arrive first.
	l.book(t.business, l.sellAtTill(byRow))
	l.agree()
	l.full.Store(true)
	defer l.full.Store(false)
	var gone []outbox.Event
	for range n {
		way := l.random.IntN(byPost + 1)
		switch sale := l.sellAtTill(way); {
		case way == byCapture:
			changes = append(changes, sale...)
		case way == byRow && l.random.IntN(3) > 0:
			l.book(t.business, sale)
			continue
		case way == byRow:
			gone = append(gone, sale...)
		}
		t.missing++
	}
	require.EventuallyWithT(l.t, func(c *assert.CollectT) {
		site := l.h.site(t.name)
		assert.EqualValues(c, n, site.LagEvents, "the lag of %+v", site)
	}, patience, 20*time.Millisecond)
	t.stop()
	l.h.stop() // ends the site's last request
	l.startHeadquarters(l.h.dir)
	for _, e := range gone {
		_, err := t.app.Exec(`DELETE FROM outbox WHERE payload = ?`, string(e.Payload))
		require.NoError(l.t, err)
	}
	return changes
}

// loseTill loses the till's data directory, once without a backlog and once with one.
func (l *life) loseTill(*business) {
	t := l.till
	for _, stop := range []func(){func() { t.stop() }, func() { l.backlogAtTill() }} {
		stop()
		t.uncounted = true
		l.startTill(filepath.Join(l.t.TempDir(), "data"))
		l.dismiss(t.business)
	}
}

// restoreTill goes back to a backup that lacks the till's backlog. Its captured changes are found
// again, but as other events.
func (l *life) restoreTill(*business) {
	t := l.till
	t.stop()
	backup := copyDir(l.t, t.dir)
	l.startTill(t.dir)
	l.book(t.business, l.sellAtTill(byPost))
	l.agree()
	l.book(t.business, l.backlogAtTill())
	t.uncounted = true
	l.startTill(backup)
	l.dismiss(t.business)
}
