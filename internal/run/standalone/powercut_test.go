package standalone_test

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
)

// TestStartAfterPowerCut starts outlog before the application, on an outbox, a captured table and a tenant's file.
func TestStartAfterPowerCut(t *testing.T) {
	testkit.OnlyInCI(t)
	for _, remains := range testkit.SampleEvery(20, testkit.AllRemains()) {
		t.Run(remains.Name, func(t *testing.T) {
			f := newPowerCutFixture(t)

			f.cutPower(remains, "first")
			require.NotContains(t, f.outlog("check"), "locked")
			f.outlog("run", "--once")
			require.ElementsMatch(t, []string{"order first", "item first", "tenant's order first"}, f.delivered())

			f.cutPower(remains, "second")
			f.outlog("run", "--", "outlog", "version")
			require.ElementsMatch(t, []string{"order second", "item second", "tenant's order second"}, f.delivered())
		})
	}
}

// powerCutFixture is a project whose service has run before.
type powerCutFixture struct {
	t        *testing.T
	dir      string
	received chan string // the name in each delivered event
}

const powerCutConfig = `database: [app.db, "tenants/*.db"]
dir: data
http: 127.0.0.1:0
drain_timeout: 2m
capture:
  items: { columns: [name], database: app.db }
deliver:
  crm: { webhook: %q }
`

func newPowerCutFixture(t *testing.T) *powerCutFixture {
	f := &powerCutFixture{t: t, dir: testkit.RealTempDir(t), received: make(chan string, 100)}
	crm := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var event struct {
			Payload struct{ After struct{ Name string } }
		}
		assert.NoError(t, json.NewDecoder(r.Body).Decode(&event))
		f.received <- event.Payload.After.Name
	}))
	t.Cleanup(crm.Close)
	require.NoError(t, os.WriteFile(filepath.Join(f.dir, "outlog.yaml"), fmt.Appendf(nil, powerCutConfig, crm.URL), 0o600))

	outboxTable, err := appfile.Definition("sql")
	require.NoError(t, err)
	require.NoError(t, os.Mkdir(filepath.Join(f.dir, "tenants"), 0o700))
	for _, file := range []string{"app.db", "tenants/acme.db"} {
		db, err := sql.Open("sqlite", filepath.Join(f.dir, file)+"?_pragma=journal_mode(wal)&_pragma=synchronous(0)")
		require.NoError(t, err)
		_, err = db.Exec(`CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT); ` + outboxTable)
		require.NoError(t, errors.Join(err, db.Close()))
	}

	f.outlog("run", "--once")
	return f
}

// cutPower commits two orders and an item whose names end with label. The power cut undoes those that follow.
func (f *powerCutFixture) cutPower(remains testkit.Remains, label string) {
	insertEvent := func(name string) string {
		return `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload)
			VALUES ('order', 1, 'Placed', '{"after": {"name": "` + name + `"}}');`
	}
	insertItem := func(name string) string { return `INSERT INTO items (name) VALUES ('` + name + `');` }
	lost := insertEvent("lost order") + insertItem("lost item")

	remains.Leave(f.t, filepath.Join(f.dir, "app.db"), insertEvent("order "+label)+insertItem("item "+label), lost)
	remains.Leave(f.t, filepath.Join(f.dir, "tenants/acme.db"), insertEvent("tenant''s order "+label), lost)
}

// outlog runs a command that must succeed, and returns its output.
func (f *powerCutFixture) outlog(args ...string) string {
	f.t.Helper()
	cmd := exec.CommandContext(testkit.Limited(f.t), "outlog", args...)
	cmd.Dir = f.dir

	output, err := cmd.CombinedOutput()
	require.NoError(f.t, err, string(output))
	return string(output)
}

// delivered returns what the target has received since the last call.
func (f *powerCutFixture) delivered() (names []string) {
	for len(f.received) > 0 {
		names = append(names, <-f.received)
	}
	return names
}
