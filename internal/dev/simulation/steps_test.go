//go:build unix

package simulation

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// step is something that happens in a simulation. The service runs before and after it.
type step struct {
	name   string
	weight int
	do     func(*simulation)
}

var steps = []step{
	{"commit", 30, (*simulation).commit},
	{"commit among others", 6, (*simulation).commitAmongOthers},
	{"roll back", 4, (*simulation).rollBack},
	{"invalid row", 2, (*simulation).invalidRow},
	{"explicit id", 2, (*simulation).explicitID},
	{"post", 3, (*simulation).post},
	{"application restarts", 3, func(sim *simulation) { app := sim.randomApp(); app.close(); app.open() }},
	{"application replaces its file", 4, func(sim *simulation) { sim.replaceFile(sim.randomApp()) }},
	{"receiver fails", 7, func(sim *simulation) {
		sim.changeBehaviour(sim.randomTarget(), failures[sim.random.IntN(len(failures))])
	}},
	{"receiver recovers", 5, func(sim *simulation) { sim.changeBehaviour(sim.randomTarget(), healthy) }},
	{"settle", 3, (*simulation).repairAndDrain},
	{"rows are removed", 2, (*simulation).awaitRemoval},
	{"trim", 7, (*simulation).trim},
	{"kill", 4, func(sim *simulation) { sim.restart(func() {}) }},
	{"reload", 3, func(sim *simulation) { sim.configure(); sim.service.signal(syscall.SIGHUP) }},
	{"back up", 3, (*simulation).backUp},
	{"restore", 3, (*simulation).restore},
	{"restore next to a child", testkit.Sized(0, 1), (*simulation).restoreNextToChild},
	{"overlapping releases", 2, (*simulation).overlapReleases},
	{"renames", 2, (*simulation).renameRapidly},
	{"delete the data directory", 3, func(sim *simulation) { sim.restart(sim.loseDirectory) }},
	{"move", 2, (*simulation).move},
	{"trim a copy", 2, (*simulation).trimCopy},
	{"reorder", 2, func(sim *simulation) { sim.restart(func() { slices.Reverse(sim.apps[:listed]); sim.configure() }) }},
}

func (sim *simulation) randomStep() step {
	steps := steps
	if sim.hasPattern {
		steps = slices.Concat(steps, tenantSteps)
	}
	total := 0
	for _, s := range steps {
		total += s.weight
	}
	n := sim.random.IntN(total)
	for _, s := range steps {
		if n -= s.weight; n < 0 {
			return s
		}
	}
	panic("the weights do not add up")
}

func (sim *simulation) randomApp() *application { return sim.apps[sim.random.IntN(len(sim.apps))] }
func (sim *simulation) randomTarget() *receiver {
	return sim.targets[sim.random.IntN(len(sim.targets))]
}

// addToLedger adds an event of one of a few aggregates to the ledger. Order holds within one file, so
// each file has aggregates of its own.
func (sim *simulation) addToLedger(app *application) (int, *event) {
	owner := fmt.Sprint("posted", len(sim.ledger)) // a restore may bring it back after later ones
	if app != nil {
		owner = app.name
	}
	e := &event{app: app, aggregate: fmt.Sprint(owner, "-", sim.random.IntN(4)), kind: []string{"Placed", "Paid"}[sim.random.IntN(2)]}
	sim.ledger = append(sim.ledger, e)
	return len(sim.ledger) - 1, e
}

func (sim *simulation) commit() { sim.commitIn(sim.randomApp()) }

func (sim *simulation) commitIn(app *application) {
	app.exec(`BEGIN IMMEDIATE`)
	for range 1 + sim.random.IntN(8) {
		n, e := sim.addToLedger(app)
		app.insert(nil, e, n, payloadOf(n))
	}
	app.exec(`COMMIT`)
}

// commitAmongOthers commits events between commits that have none, which outlog does not read at once.
func (sim *simulation) commitAmongOthers() {
	app := sim.randomApp()
	commitOthers := func() {
		for range sim.random.IntN(12) {
			app.exec(`INSERT INTO ballast VALUES (zeroblob(?))`, sim.random.IntN(5000))
			time.Sleep(3 * time.Millisecond)
		}
	}

	commitOthers()
	sim.commitIn(app)
	commitOthers()
}

// rollBack writes uncommitted rows to the file, and gives outlog time to read them.
func (sim *simulation) rollBack() {
	app := sim.randomApp()
	app.exec(`BEGIN IMMEDIATE`)
	app.insert(nil, &event{aggregate: "none", kind: "Paid"}, -1, payloadOf(-1))
	app.exec(`INSERT INTO ballast VALUES (zeroblob(400000))`) // more than the cache holds
	time.Sleep(time.Duration(sim.random.IntN(30)) * time.Millisecond)
	app.exec(`ROLLBACK`)
}

func (sim *simulation) invalidRow() {
	app := sim.randomApp()
	n, e := sim.addToLedger(app)
	app.insert(nil, e, n, invalid+payloadOf(n))
	app.wroteInvalid = true
}

// resolveInvalidRows redrives the corrected rows. A restored log may also hold a row that was
// corrected, delivered and deleted since; an operator discards that one.
func (sim *simulation) resolveInvalidRows() {
	var list struct {
		Held []struct {
			EventID       string `json:"event_id"`
			Source, State string
			Number        int
		}
	}
	require.NoError(sim.t, json.Unmarshal([]byte(sim.outlog(sim.folder, "intake", "list", "--json")), &list))
	for _, h := range list.Held {
		at := slices.IndexFunc(sim.apps, func(a *application) bool { return filepath.Base(a.path) == filepath.Base(h.Source) }) // -1: a tenant that has gone
		switch {
		case h.State != "dead":
		case at >= 0 && len(sim.apps[at].column(fmt.Sprint(`SELECT id FROM outbox WHERE id = `, h.Number))) > 0:
			sim.outlog(sim.folder, "retry", h.EventID)
		default:
			sim.outlog(sim.folder, "discard", h.EventID, "--reason", "delivered before the restore")
		}
	}
}

// explicitID inserts a row below all others, as a fixture may. Its aggregate has no other rows,
// because such a row has no place in the order.
func (sim *simulation) explicitID() {
	app := sim.randomApp()
	n, e := sim.addToLedger(app)
	e.aggregate = fmt.Sprint("fixture-", n)
	app.insert(-n, e, n, payloadOf(n))
}

func (sim *simulation) post() { sim.postEvent(sim.addToLedger(nil)) }

func (sim *simulation) postEvent(n int, e *event) {
	body := fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"order","subject":%q,"type":%q,"data":%s}`, n, e.aggregate, e.kind, payloadOf(n))
	answer, err := http.Post(sim.service.url+"/events", "application/cloudevents+json", strings.NewReader(body))
	require.NoError(sim.t, err)
	require.NoError(sim.t, answer.Body.Close())
	require.Equal(sim.t, http.StatusOK, answer.StatusCode)
}

// awaitRemoval waits until the service has deleted the delivered rows of an application with the
// default locks. It has just committed, slowly enough for outlog to see that.
func (sim *simulation) awaitRemoval() {
	app := sim.randomApp()
	if app.options != "" || app.journal != "wal" {
		return
	}
	n, e := sim.addToLedger(app)
	app.insert(nil, e, n, payloadOf(n))
	sim.repairAndDrain()
	for end := time.Now().Add(testkit.Limit); len(app.events()) > 1; time.Sleep(200 * time.Millisecond) {
		require.True(sim.t, time.Now().Before(end), "delivered rows stay in %s: %v", app.path, app.events())
		if app.wroteInvalid {
			sim.resolveInvalidRows()
		}
	}
}

// trim runs while the applications are idle, as the manual demands for those with other locks.
func (sim *simulation) trim() { sim.outlog(sim.folder, "trim") }

// restart kills or stops the service, and starts it again after meanwhile.
func (sim *simulation) restart(meanwhile func()) {
	if sim.random.IntN(2) == 0 {
		sim.service.kill()
	} else {
		sim.service.stop()
	}
	meanwhile()
	sim.start()
}

// dataDir returns the data directory, which is next to whichever file came first.
func (sim *simulation) dataDir() string {
	found, err := filepath.Glob(filepath.Join(sim.folder, "*.outlog"))
	require.NoError(sim.t, err)
	require.Len(sim.t, found, 1)
	return found[0]
}

// loseDirectory deletes the data directory. Posted events have no row, so they may be lost.
func (sim *simulation) loseDirectory() {
	require.NoError(sim.t, os.RemoveAll(sim.dataDir()))
	sim.losePostedEvents()
}

func (sim *simulation) losePostedEvents() {
	for _, e := range sim.ledger {
		e.mayLack = e.mayLack || e.app == nil
	}
}

func (sim *simulation) backUp() {
	sim.backup = sim.newName("backup")
	sim.outlog(sim.folder, "backup", sim.backup)
}

func (sim *simulation) restore() {
	if sim.backup == "" {
		return
	}
	sim.restart(func() {
		dir := sim.dataDir()
		sim.loseDirectory()
		require.NoError(sim.t, os.CopyFS(dir, os.DirFS(sim.backup)))
		require.NoError(sim.t, os.Chmod(dir, 0o700))
	})
	for _, r := range sim.targets { // the backup may have a pause or a long delay
		sim.changeBehaviour(r, r.current())
	}
}

// whileClosed runs do while the applications have closed their files.
func (sim *simulation) whileClosed(do func()) {
	for _, app := range sim.apps {
		app.close()
	}
	do()
	for _, app := range sim.apps {
		app.path = filepath.Join(sim.folder, filepath.Base(app.path))
		app.open()
	}
}

func (sim *simulation) move() {
	sim.restart(func() {
		sim.whileClosed(func() {
			to := sim.newName("shop")
			require.NoError(sim.t, os.Rename(sim.folder, to))
			sim.folder = to
		})
	})
}

// trimCopy copies the folder, and checks that a trim in the copy leaves the original alone.
func (sim *simulation) trimCopy() {
	sim.restart(func() {
		staging := sim.newName("staging")
		// A kill during a removal can leave a journal, which only the application rolls back. So it reads before the copy.
		before := [][]int{sim.apps[0].events(), sim.apps[1].events()}
		sim.whileClosed(func() { require.NoError(sim.t, os.CopyFS(staging, os.DirFS(sim.folder))) })
		sim.outlog(staging, "trim")
		if sim.backup != "" {
			sim.outlog(sim.folder, "trim", "--dir", sim.backup)
		}
		require.Equal(sim.t, before, [][]int{sim.apps[0].events(), sim.apps[1].events()})
	})
}
