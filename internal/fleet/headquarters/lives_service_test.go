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

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// serviceSite is the site of TestRandomFleetLives that is an `outlog run`. Its sales are rows of an
// outbox, rows of a captured table, and posted events.
type serviceSite struct {
	*simulatedSite
	folder, address string
	app             *sql.DB
}

// The ways in which a sale reaches a site's log.
const (
	byRow = iota
	byCapture
	byPost
)

func (sim *fleetSimulation) openServiceSite() {
	t := &serviceSite{simulatedSite: &simulatedSite{shop: &shop{name: "till"}}, folder: sim.t.TempDir()}
	sim.service = t
	var err error
	t.app, err = sql.Open("sqlite", filepath.Join(t.folder, "app.db")+"?_pragma=busy_timeout(60000)&_pragma=journal_mode(wal)")
	require.NoError(sim.t, err)
	sim.t.Cleanup(func() { _ = t.app.Close() })
	_, err = t.app.Exec(`CREATE TABLE stock (id INTEGER PRIMARY KEY, sale INTEGER);
		CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT NOT NULL DEFAULT (hex(randomblob(16))), aggregate_type TEXT, aggregate_id TEXT, type TEXT, payload TEXT)`)
	require.NoError(sim.t, err)
	if sim.hubOptions.Listen != "" {
		t.token = sim.hq.invite(t.name, sim.hq.hub)
	}
	sim.startServiceSite(filepath.Join(sim.t.TempDir(), "data"))
	for way := range byPost + 1 {
		sim.expectSales(t.simulatedSite, sim.sellAtServiceSite(way))
	}
}

// startServiceSite returns when the site has scanned its captured table.
func (sim *fleetSimulation) startServiceSite(dir string) {
	t, link := sim.service, fmt.Sprintf("upstream: { site: till, url: %q }", sim.hubOptions.URL)
	if t.dir = dir; t.token != "" {
		link = "join: file:token"
	}
	for name, text := range map[string]string{"token": t.token,
		run.FileName: fmt.Sprintf("database: app.db\ndir: %q\nhttp: 127.0.0.1:0\ncapture: { stock: { columns: all } }\n%s\n", dir, link)} {
		require.NoError(sim.t, os.WriteFile(filepath.Join(t.folder, name), []byte(text), 0o600))
	}
	c, err := run.Read(filepath.Join(t.folder, run.FileName))
	require.NoError(sim.t, err)
	c.Relay, c.DrainTimeout = eagerRelay, 100*time.Millisecond
	r, err := run.Open(sim.t.Context(), c, run.Options{From: "beginning", Logger: logger(sim.t).With("node", t.name)})
	require.NoError(sim.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ready, done := make(chan string, 1), make(chan error, 1)
	go func() { done <- r.Run(ctx, func(address string) error { ready <- address; return nil }) }()
	t.stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(sim.t, testkit.Receive(sim.t, done))
		require.NoError(sim.t, r.Close())
	})
	sim.t.Cleanup(t.stop)
	t.address = ":" + platform.GeneratedToken(node.DatabasePath(dir)) + "@" + testkit.Receive(sim.t, ready)
	db, err := store.OpenReader(sim.t.Context(), node.DatabasePath(dir))
	require.NoError(sim.t, err)
	defer db.Close()
	eventually(sim.t, "the table is scanned", func() bool {
		tables, err := capturestate.List(sim.t.Context(), db.Reader())
		return err == nil && tables[0].ScannedAt != nil
	})
}

func (sim *fleetSimulation) sellAtServiceSite(way int) []outbox.Event {
	sim.sales++
	t, payload := sim.service, fmt.Sprintf(`{"sale":%d}`, sim.sales)
	var err error
	switch way {
	case byRow:
		_, err = t.app.Exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Sold', ?)`, payload)
	case byCapture:
		_, err = t.app.Exec(`INSERT INTO stock (sale) VALUES (?)`, sim.sales)
	case byPost:
		var r *http.Response
		r, err = http.Post("http://"+t.address+"/events", "application/cloudevents+json", strings.NewReader(
			fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"order","subject":"2","type":"Sold","data":%s}`, sim.sales, payload)))
		require.NoError(sim.t, err)
		require.Less(sim.t, r.StatusCode, 300)
		err = r.Body.Close()
	}
	require.NoError(sim.t, err)
	return []outbox.Event{{Payload: []byte(payload)}}
}

// backlogAtServiceSite stops the site with up to 9 unsent sales that headquarters knows of, and returns
// the captured ones. The application's table then loses some of the rows; the others must arrive.
func (sim *fleetSimulation) backlogAtServiceSite() (changes []outbox.Event) {
	t, n := sim.service, 1+sim.random.IntN(9)
	// A new log sends the table's old rows again. They must not be in the backlog, so a later row has to arrive first.
	sim.expectSales(t.simulatedSite, sim.sellAtServiceSite(byRow))
	sim.awaitLedgerMatch()
	sim.diskFull.Store(true)
	defer sim.diskFull.Store(false)
	var gone []outbox.Event
	for range n {
		way := sim.random.IntN(byPost + 1)
		switch sale := sim.sellAtServiceSite(way); {
		case way == byCapture:
			changes = append(changes, sale...)
		case way == byRow && sim.random.IntN(3) > 0:
			sim.expectSales(t.simulatedSite, sale)
			continue
		case way == byRow:
			gone = append(gone, sale...)
		}
		t.missing++
	}
	require.EventuallyWithT(sim.t, func(c *assert.CollectT) {
		site := sim.hq.site(t.name)
		assert.EqualValues(c, n, site.LagEvents, "the lag of %+v", site)
	}, waitLimit, 20*time.Millisecond)
	t.stop()
	sim.hq.stop() // ends the site's last request
	sim.startHeadquarters(sim.hq.dir)
	for _, e := range gone {
		_, err := t.app.Exec(`DELETE FROM outbox WHERE payload = ?`, string(e.Payload))
		require.NoError(sim.t, err)
	}
	return changes
}

// loseServiceSite loses the site's data directory, once without a backlog and once with one.
func (sim *fleetSimulation) loseServiceSite(*simulatedSite) {
	t := sim.service
	for _, stop := range []func(){func() { t.stop() }, func() { sim.backlogAtServiceSite() }} {
		stop()
		t.uncounted = true
		sim.startServiceSite(filepath.Join(sim.t.TempDir(), "data"))
		sim.acceptLoss(t.simulatedSite)
	}
}

// restoreServiceSite goes back to a backup that lacks the site's backlog. Its captured changes are found
// again, but as other events.
func (sim *fleetSimulation) restoreServiceSite(*simulatedSite) {
	t := sim.service
	t.stop()
	backup := copyDir(sim.t, t.dir)
	sim.startServiceSite(t.dir)
	sim.expectSales(t.simulatedSite, sim.sellAtServiceSite(byPost))
	sim.awaitLedgerMatch()
	sim.expectSales(t.simulatedSite, sim.backlogAtServiceSite())
	t.uncounted = true
	sim.startServiceSite(backup)
	sim.acceptLoss(t.simulatedSite)
}
