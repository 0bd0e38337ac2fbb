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

// step is something that happens in a life. The service runs before and after it.
type step struct {
	name   string
	weight int
	do     func(*life)
}

var steps = []step{
	{"commit", 30, (*life).commit},
	{"roll back", 4, (*life).rollBack},
	{"invalid row", 2, (*life).invalidRow},
	{"explicit id", 2, (*life).explicitID},
	{"post", 3, (*life).post},
	{"application restarts", 3, func(l *life) { app := l.app(); app.close(); app.open() }},
	{"application replaces its file", 4, func(l *life) { l.replaceFile(l.app()) }},
	{"receiver fails", 7, func(l *life) { l.change(l.target(), failures[l.random.IntN(len(failures))]) }},
	{"receiver recovers", 5, func(l *life) { l.change(l.target(), healthy) }},
	{"settle", 3, (*life).settle},
	{"rows are removed", 2, (*life).awaitRemoval},
	{"trim", 7, (*life).trim},
	{"kill", 4, func(l *life) { l.restart(func() {}) }},
	{"reload", 3, func(l *life) { l.configure(); l.service.signal(syscall.SIGHUP) }},
	{"back up", 3, (*life).backUp},
	{"restore", 3, (*life).restore},
	{"restore next to a child", testkit.Sized(0, 1), (*life).restoreNextToChild},
	{"overlapping releases", 2, (*life).overlapReleases},
	{"renames and moved types", 2, (*life).handOverReminders},
	{"delete the data directory", 3, func(l *life) { l.restart(l.loseDirectory) }},
	{"move", 2, (*life).move},
	{"trim a copy", 2, (*life).trimCopy},
	{"reorder", 2, func(l *life) { l.restart(func() { slices.Reverse(l.apps[:listed]); l.configure() }) }},
}

func (l *life) pick() step {
	steps := steps
	if l.hasPattern {
		steps = slices.Concat(steps, tenantSteps)
	}
	total := 0
	for _, s := range steps {
		total += s.weight
	}
	n := l.random.IntN(total)
	for _, s := range steps {
		if n -= s.weight; n < 0 {
			return s
		}
	}
	panic("the weights do not add up")
}

func (l *life) app() *application { return l.apps[l.random.IntN(len(l.apps))] }
func (l *life) target() *receiver { return l.targets[l.random.IntN(len(l.targets))] }

// enter adds an event of one of a few aggregates to the ledger. Order holds within one file, so
// each file has aggregates of its own.
func (l *life) enter(app *application) (int, *event) {
	owner := fmt.Sprint("posted", len(l.ledger)) // a restore may bring it back after later ones
	if app != nil {
		owner = app.name
	}
	e := &event{app: app, aggregate: fmt.Sprint(owner, "-", l.random.IntN(4)), kind: []string{"Placed", "Paid"}[l.random.IntN(2)]}
	l.ledger = append(l.ledger, e)
	return len(l.ledger) - 1, e
}

func (l *life) commit() { l.commitIn(l.app()) }

func (l *life) commitIn(app *application) {
	app.exec(`BEGIN IMMEDIATE`)
	for range 1 + l.random.IntN(8) {
		n, e := l.enter(app)
		app.insert(nil, e, n, payloadOf(n))
	}
	app.exec(`COMMIT`)
}

// rollBack writes uncommitted rows to the file, and gives outlog time to read them.
func (l *life) rollBack() {
	app := l.app()
	app.exec(`BEGIN IMMEDIATE`)
	app.insert(nil, &event{aggregate: "none", kind: "Paid"}, -1, payloadOf(-1))
	app.exec(`INSERT INTO ballast VALUES (zeroblob(400000))`) // more than the cache holds
	time.Sleep(time.Duration(l.random.IntN(30)) * time.Millisecond)
	app.exec(`ROLLBACK`)
}

func (l *life) invalidRow() {
	app := l.app()
	n, e := l.enter(app)
	app.insert(nil, e, n, invalid+payloadOf(n))
	app.wroteInvalid = true
}

// resolveInvalidRows redrives the corrected rows. A restored log may also hold a row that was
// corrected, delivered and deleted since; an operator discards that one.
func (l *life) resolveInvalidRows() {
	var list struct {
		Held []struct {
			EventID       string `json:"event_id"`
			Source, State string
			Number        int
		}
	}
	require.NoError(l.t, json.Unmarshal([]byte(l.outlog(l.folder, "intake", "list", "--json")), &list))
	for _, h := range list.Held {
		at := slices.IndexFunc(l.apps, func(a *application) bool { return filepath.Base(a.path) == filepath.Base(h.Source) }) // -1: a tenant that has gone
		switch {
		case h.State != "dead":
		case at >= 0 && len(l.apps[at].column(fmt.Sprint(`SELECT id FROM outbox WHERE id = `, h.Number))) > 0:
			l.outlog(l.folder, "intake", "redrive", h.EventID)
		default:
			l.outlog(l.folder, "intake", "discard", h.EventID, "--reason", "delivered before the restore")
		}
	}
}

// explicitID inserts a row below all others, as a fixture may. Its aggregate has no other rows,
// because such a row has no place in the order.
func (l *life) explicitID() {
	app := l.app()
	n, e := l.enter(app)
	e.aggregate = fmt.Sprint("fixture-", n)
	app.insert(-n, e, n, payloadOf(n))
}

func (l *life) post() { l.postEvent(l.enter(nil)) }

func (l *life) postEvent(n int, e *event) {
	body := fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"order","subject":%q,"type":%q,"data":%s}`, n, e.aggregate, e.kind, payloadOf(n))
	answer, err := http.Post(l.service.url+"/events", "application/cloudevents+json", strings.NewReader(body))
	require.NoError(l.t, err)
	require.NoError(l.t, answer.Body.Close())
	require.Equal(l.t, http.StatusOK, answer.StatusCode)
}

// awaitRemoval waits until the service has deleted the delivered rows of an application with the
// default locks. It has just committed, slowly enough for outlog to see that.
func (l *life) awaitRemoval() {
	app := l.app()
	if app.options != "" || app.journal != "wal" {
		return
	}
	n, e := l.enter(app)
	app.insert(nil, e, n, payloadOf(n))
	l.settle()
	for end := time.Now().Add(testkit.Limit); len(app.events()) > 1; time.Sleep(200 * time.Millisecond) {
		require.True(l.t, time.Now().Before(end), "delivered rows stay in %s: %v", app.path, app.events())
		if app.wroteInvalid {
			l.resolveInvalidRows()
		}
	}
}

// trim runs while the applications are idle, as the manual demands for those with other locks.
func (l *life) trim() { l.outlog(l.folder, "trim") }

// restart kills or stops the service, and starts it again after meanwhile.
func (l *life) restart(meanwhile func()) {
	if l.random.IntN(2) == 0 {
		l.service.kill()
	} else {
		l.service.stop()
	}
	meanwhile()
	l.start()
}

// directory returns the data directory, which is next to whichever file came first.
func (l *life) directory() string {
	found, err := filepath.Glob(filepath.Join(l.folder, "*.outlog"))
	require.NoError(l.t, err)
	require.Len(l.t, found, 1)
	return found[0]
}

// loseDirectory deletes the data directory. Posted events have no row, so they may be lost.
func (l *life) loseDirectory() {
	require.NoError(l.t, os.RemoveAll(l.directory()))
	l.losePostedEvents()
}

func (l *life) losePostedEvents() {
	for _, e := range l.ledger {
		e.mayLack = e.app == nil
	}
}

func (l *life) backUp() {
	l.backup = l.newName("backup")
	l.outlog(l.folder, "backup", l.backup)
}

func (l *life) restore() {
	if l.backup == "" {
		return
	}
	l.restart(func() {
		dir := l.directory()
		l.loseDirectory()
		require.NoError(l.t, os.CopyFS(dir, os.DirFS(l.backup)))
		require.NoError(l.t, os.Chmod(dir, 0o700))
	})
	for _, r := range l.targets { // the backup may have a pause or a long delay
		l.change(r, r.current())
	}
}

// whileClosed runs do while the applications have closed their files.
func (l *life) whileClosed(do func()) {
	for _, app := range l.apps {
		app.close()
	}
	do()
	for _, app := range l.apps {
		app.path = filepath.Join(l.folder, filepath.Base(app.path))
		app.open()
	}
}

func (l *life) move() {
	l.restart(func() {
		l.whileClosed(func() {
			to := l.newName("shop")
			require.NoError(l.t, os.Rename(l.folder, to))
			l.folder = to
		})
	})
}

// trimCopy copies the folder, and checks that a trim in the copy leaves the original alone.
func (l *life) trimCopy() {
	l.restart(func() {
		staging := l.newName("staging")
		// A kill during a removal can leave a journal, which only the application rolls back. So it reads before the copy.
		before := [][]int{l.apps[0].events(), l.apps[1].events()}
		l.whileClosed(func() { require.NoError(l.t, os.CopyFS(staging, os.DirFS(l.folder))) })
		l.outlog(staging, "trim")
		if l.backup != "" {
			l.outlog(l.folder, "trim", "--dir", l.backup)
		}
		require.Equal(l.t, before, [][]int{l.apps[0].events(), l.apps[1].events()})
	})
}
