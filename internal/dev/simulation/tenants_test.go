//go:build unix

package simulation

import (
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// listed is how many of a life's applications are named in the configuration. The others are tenants.
const listed = 2

const tenantPattern = "tenant-*.db"

// tenantSteps happen only in lives with a pattern.
var tenantSteps = []step{
	{"tenant comes", 6, func(l *life) { l.maybeStopped(l.addTenant) }},
	{"tenant goes", 4, (*life).removeTenant},
	{"tenant is copied", 5, (*life).copyTenant},
}

// TestTenantLives: tenants end, return and misbehave in all the ways that the manual allows. Each event arrives
// under its own tenant, and no tenant delays another.
func TestTenantLives(t *testing.T) {
	onlyWholeOrSoak(t)
	t.Parallel()
	seed := testkit.Seed(t)
	changes := []step{
		{name: "closed and created again", do: (*life).succeedTenant},
		{name: "archived", do: (*life).archiveTenant},
		{name: "restored", do: (*life).restoreTenant},
		{name: "floods", do: func(l *life) { l.troubleOfTenant(slow) }},
		{name: "fails", do: func(l *life) { l.troubleOfTenant(status(http.StatusInternalServerError, "")) }},
		{name: "hangs", do: func(l *life) { l.troubleOfTenant(failures[len(failures)-1]) }},
	}
	for n := range max(*lives/3, 1) {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			l := newLife(t, n, rand.New(rand.NewPCG(seed, uint64(n))))
			l.hasPattern, l.leastConcurrency = true, 2
			l.configure()
			l.addTenant()
			l.addTenant()
			l.start()
			for _, i := range l.random.Perm(len(changes))[:testkit.Sized(3, len(changes))] {
				l.story = append(l.story, changes[i].name)
				changes[i].do(l)
				l.maybeStopped(func() { l.commitIn(l.tenant()) })
				l.settle()
			}
			l.service.stop()
			l.checkArrivals()
		})
	}
}

// slow is a receiver that takes 50 ms.
var slow = behaviour{respond: func(http.ResponseWriter, *http.Request, arrival) bool {
	time.Sleep(50 * time.Millisecond)
	return true
}}

// only is a receiver that treats one tenant's events like b.
func only(tenant string, b behaviour) behaviour {
	return behaviour{respond: func(w http.ResponseWriter, r *http.Request, a arrival) bool {
		return a.Headers.Tenant != tenant || b.respond(w, r, a)
	}}
}

// troubleOfTenant gives a tenant a backlog that would take minutes, and awaits the events of all other files.
func (l *life) troubleOfTenant(b behaviour) {
	bad, to := l.tenant(), l.targets[0]
	to.answer(only(bad.tenant, b))
	bad.exec(`BEGIN IMMEDIATE`)
	for range 1500 {
		n, e := l.enter(bad)
		e.aggregate = fmt.Sprint("bulk", n)
		bad.insert(nil, e, n, payloadOf(n))
	}
	bad.exec(`COMMIT`)
	before, first := to.requests(), len(l.ledger)
	l.await("the backlog to begin", testkit.Limit, func() bool { return to.requests() > before })
	for _, app := range l.apps {
		if app != bad {
			l.commitIn(app)
		}
	}
	l.await("the events of the others", testkit.Limit, func() bool {
		return !slices.ContainsFunc(l.missing(), func(n int) bool { return n >= first })
	})
	require.Less(l.t, to.requests()-before, 750+len(l.ledger)-first, "the others have waited for the backlog")
	to.answer(healthy)
	l.outlog(l.folder, "resume", to.name)
}

// succeedTenant deletes a tenant in the safe way, right after a commit that a target refuses. Its name is taken at once.
func (l *life) succeedTenant() {
	old, to := l.tenant(), l.targets[0]
	l.settle()
	first := len(l.ledger)
	var acceptsFrom atomic.Int64
	acceptsFrom.Store(math.MaxInt64)
	to.answer(behaviour{respond: func(w http.ResponseWriter, r *http.Request, a arrival) bool {
		return int64(a.Payload.N) >= acceptsFrom.Load() || status(http.StatusNotFound, "").respond(w, r, a)
	}})
	l.commitIn(old)
	old.close()
	require.Contains(l.t, l.outlog(l.folder, "tenants", "close", old.tenant), "unfinished, and will be dead")
	for _, suffix := range []string{"-wal", "-shm", "-journal", ""} {
		require.NoError(l.t, os.RemoveAll(old.path+suffix))
	}
	last := len(l.ledger)
	var next *application
	if l.random.IntN(2) == 0 {
		l.restart(func() {
			next = newApplication(l.t, old.path, old.habit)
			acceptsFrom.Store(0) // from its start on, the service must not even try the old events
		})
	} else {
		next = newApplication(l.t, old.path, old.habit)
		acceptsFrom.Store(int64(last))
	}
	next.tenant = old.tenant
	l.apps[slices.Index(l.apps, old)] = next
	for _, e := range l.ledger[first:last] {
		e.mayLack = true
	}
	l.commitIn(next)
	l.await("the successor's events", testkit.Limit, func() bool { return len(l.missing()) == 0 })
	l.await("the predecessor's events to be dead", testkit.Limit, func() bool {
		dead := l.outlog(l.folder, "deliveries", "--tenant", old.tenant, "--target", to.name, "--state", "dead", "--json")
		return strings.Count(dead, "\n") == last-first
	})
	to.answer(healthy)
	require.Contains(l.t, l.outlog(l.folder, "retry", "--tenant", old.tenant), "0 retried")
	l.outlog(l.folder, "discard", "--tenant", old.tenant, "--reason", "it has left")
	for n := first; n < last; n++ {
		require.NotContains(l.t, to.got(), n)
	}
}

// archiveTenant closes a tenant right after a commit, moves its file away, and brings it back. An invalid row
// prevents the closing until it is corrected.
func (l *life) archiveTenant() {
	app, archive := l.tenant(), l.newName("archive")
	n, e := l.enter(app)
	app.insert(nil, e, n, invalid+payloadOf(n))
	app.wroteInvalid = true
	refusal, err := l.command(l.folder, "tenants", "close", app.tenant).CombinedOutput()
	require.Error(l.t, err)
	require.Contains(l.t, string(refusal), "invalid or held")
	l.settle()
	app.wroteInvalid = false

	l.commitIn(app)
	app.close()
	l.outlog(l.folder, "tenants", "close", app.tenant)
	require.NoError(l.t, os.Rename(app.path, archive))
	l.settle()
	l.maybeStopped(func() { require.NoError(l.t, os.Rename(archive, app.path)) })
	app.open()
	l.commitIn(app)
}

// restoreTenant moves a file aside within the pattern, and puts a backup in its place once that was noticed.
func (l *life) restoreTenant() {
	app, backup := l.tenant(), l.newName("backup")
	l.commitIn(app)
	app.exec(`VACUUM INTO ?`, backup)
	l.commitIn(app)
	l.settle()
	app.close()
	aside := app.tenant + ".old"
	require.NoError(l.t, os.Rename(app.path, l.tenantPath(aside)))
	l.awaitTenant(aside, "copy")
	l.maybeStopped(func() { require.NoError(l.t, os.Rename(backup, app.path)) })
	app.open()
	l.commitIn(app)
	l.settle()
	require.NoError(l.t, os.Remove(l.tenantPath(aside)))
	l.awaitTenant(aside, "")
}

func (l *life) tenantPath(name string) string {
	return filepath.Join(l.folder, strings.Replace(tenantPattern, "*", name, 1))
}

// maybeStopped runs do while the service runs, or between two runs.
func (l *life) maybeStopped(do func()) {
	if l.random.IntN(2) == 0 {
		do()
	} else {
		l.restart(do)
	}
}

func (l *life) addTenant() {
	name := filepath.Base(l.newName("t"))
	app := newApplication(l.t, l.tenantPath(name), habits[l.random.IntN(len(habits))])
	app.tenant = name
	l.apps = append(l.apps, app)
	l.commitIn(app)
}

// tenant returns one of the tenants, after adding one if there is none.
func (l *life) tenant() *application {
	if len(l.apps) == listed {
		l.addTenant()
	}
	return l.apps[listed+l.random.IntN(len(l.apps)-listed)]
}

// removeTenant deletes a file whose events have arrived, and confirms that after the warning.
func (l *life) removeTenant() {
	app := l.tenant()
	l.commitIn(app) // so that a new or restored data directory knows the file
	l.settle()
	l.maybeStopped(func() {
		app.close()
		require.NoError(l.t, os.Remove(app.path))
	})
	l.apps = slices.DeleteFunc(l.apps, func(other *application) bool { return other == app })
	l.awaitTenant(app.tenant, "missing")
	require.Contains(l.t, l.outlog(l.folder, "status"), "tenants remove "+app.tenant)
	l.outlog(l.folder, "tenants", "remove", app.tenant)
	l.awaitTenant(app.tenant, "")
}

// copyTenant leaves a backup in the pattern until it is held. Its newest rows may not have been imported yet.
func (l *life) copyTenant() {
	app := l.tenant()
	name := app.tenant + ".bak"
	l.maybeStopped(func() {
		l.commitIn(app)
		app.exec(`VACUUM INTO ?`, l.tenantPath(name))
	})
	if l.random.IntN(3) == 0 {
		l.restart(func() {
			l.loseDirectory()
			require.NoError(l.t, os.Rename(app.copy(), l.tenantPath(name))) // a new log can only compare the rows that are left
		})
	}
	l.awaitTenant(name, "copy")
	require.NoError(l.t, os.Remove(l.tenantPath(name)))
	l.awaitTenant(name, "")
}

// awaitTenant waits until `outlog tenants` shows a state, or "" for none.
func (l *life) awaitTenant(name, state string) {
	l.await(fmt.Sprintf("tenant %s to be %q", name, state), testkit.Limit, func() bool {
		var list struct {
			Tenants []struct{ Name, State string }
		}
		require.NoError(l.t, json.Unmarshal([]byte(l.outlog(l.folder, "tenants", "--json")), &list))
		for _, t := range list.Tenants {
			if t.Name == name {
				return t.State == state
			}
		}
		return state == ""
	})
}

// delivered returns the tenant and the aggregate id with which an event must arrive.
func (e *event) delivered() (tenant, aggregateID string) {
	if e.app == nil || e.app.tenant == "" {
		return "", e.aggregate
	}
	return e.app.tenant, e.app.tenant + ":" + e.aggregate
}
