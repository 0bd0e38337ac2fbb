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

// listed is how many of a simulation's applications are named in the configuration. The others are tenants.
const listed = 2

const tenantPattern = "tenant-*.db"

// tenantSteps happen only in lives with a pattern.
var tenantSteps = []step{
	{"tenant comes", 6, func(sim *simulation) { sim.maybeStopped(sim.addTenant) }},
	{"tenant goes", 4, (*simulation).removeTenant},
	{"tenant is copied", 5, (*simulation).copyTenant},
}

// TestTenantLives: tenants end, return and misbehave in all the ways that the manual allows. Each event arrives
// under its own tenant, and no tenant delays another.
func TestTenantLives(t *testing.T) {
	onlyWholeOrSoak(t)
	t.Parallel()
	seed := testkit.Seed(t)
	changes := []step{
		{name: "closed and created again", do: (*simulation).succeedTenant},
		{name: "archived", do: (*simulation).archiveTenant},
		{name: "restored", do: (*simulation).restoreTenant},
		{name: "floods", do: func(sim *simulation) { sim.failTenant(slow) }},
		{name: "fails", do: func(sim *simulation) { sim.failTenant(status(http.StatusInternalServerError, "")) }},
		{name: "hangs", do: func(sim *simulation) { sim.failTenant(failures[len(failures)-1]) }},
	}
	for n := range max(*simulationCount/3, 1) {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			sim := newSimulation(t, n, rand.New(rand.NewPCG(seed, uint64(n))))
			sim.hasPattern, sim.leastConcurrency = true, 2
			sim.configure()
			sim.addTenant()
			sim.addTenant()
			sim.start()
			for _, i := range sim.random.Perm(len(changes))[:testkit.Sized(3, len(changes))] {
				sim.stepNames = append(sim.stepNames, changes[i].name)
				changes[i].do(sim)
				sim.maybeStopped(func() { sim.commitIn(sim.randomTenant()) })
				sim.repairAndDrain()
			}
			sim.service.stop()
			sim.checkArrivals()
		})
	}
}

// slow is a receiver that takes 50 ms.
var slow = behaviour{respond: func(http.ResponseWriter, *http.Request, arrival) bool {
	time.Sleep(50 * time.Millisecond)
	return true
}}

// forTenant is a receiver that treats one tenant's events like b.
func forTenant(tenant string, b behaviour) behaviour {
	return behaviour{respond: func(w http.ResponseWriter, r *http.Request, a arrival) bool {
		return a.Headers.Tenant != tenant || b.respond(w, r, a)
	}}
}

// failTenant gives a tenant a backlog that would take minutes, and awaits the events of all other files.
func (sim *simulation) failTenant(b behaviour) {
	bad, to := sim.randomTenant(), sim.targets[0]
	to.setBehaviour(forTenant(bad.tenant, b))
	bad.exec(`BEGIN IMMEDIATE`)
	for range 1500 {
		n, e := sim.addToLedger(bad)
		e.aggregate = fmt.Sprint("bulk", n)
		bad.insert(nil, e, n, payloadOf(n))
	}
	bad.exec(`COMMIT`)
	before, first := to.requestCount(), len(sim.ledger)
	sim.await("the backlog to begin", testkit.Limit, func() bool { return to.requestCount() > before })
	for _, app := range sim.apps {
		if app != bad {
			sim.commitIn(app)
		}
	}
	sim.await("the events of the others", testkit.Limit, func() bool {
		return !slices.ContainsFunc(sim.missingEvents(), func(n int) bool { return n >= first })
	})
	require.Less(sim.t, to.requestCount()-before, 750+len(sim.ledger)-first, "the others have waited for the backlog")
	to.setBehaviour(healthy)
	sim.outlog(sim.folder, "resume", to.name)
}

// succeedTenant deletes a tenant in the safe way, right after a commit that a target refuses. Its name is taken at once.
func (sim *simulation) succeedTenant() {
	old, to := sim.randomTenant(), sim.targets[0]
	sim.repairAndDrain()
	first := len(sim.ledger)
	var acceptsFrom atomic.Int64
	acceptsFrom.Store(math.MaxInt64)
	to.setBehaviour(behaviour{respond: func(w http.ResponseWriter, r *http.Request, a arrival) bool {
		return int64(a.Payload.N) >= acceptsFrom.Load() || status(http.StatusNotFound, "").respond(w, r, a)
	}})
	sim.commitIn(old)
	old.close()
	require.Contains(sim.t, sim.outlog(sim.folder, "tenants", "close", old.tenant), "unfinished, and will be dead")
	for _, suffix := range []string{"-wal", "-shm", "-journal", ""} {
		require.NoError(sim.t, os.RemoveAll(old.path+suffix))
	}
	last := len(sim.ledger)
	var next *application
	if sim.random.IntN(2) == 0 {
		sim.restart(func() {
			next = newApplication(sim.t, old.path, old.appProfile)
			acceptsFrom.Store(0) // from its start on, the service must not even try the old events
		})
	} else {
		next = newApplication(sim.t, old.path, old.appProfile)
		acceptsFrom.Store(int64(last))
	}
	next.tenant = old.tenant
	sim.apps[slices.Index(sim.apps, old)] = next
	for _, e := range sim.ledger[first:last] {
		e.mayLack = true
	}
	sim.commitIn(next)
	sim.await("the successor's events", testkit.Limit, func() bool { return len(sim.missingEvents()) == 0 })
	sim.await("the predecessor's events to be dead", testkit.Limit, func() bool {
		dead := sim.outlog(sim.folder, "deliveries", "--tenant", old.tenant, "--target", to.name, "--state", "dead", "--json")
		return strings.Count(dead, "\n") == last-first
	})
	to.setBehaviour(healthy)
	require.Contains(sim.t, sim.outlog(sim.folder, "retry", "--tenant", old.tenant), "0 retried")
	sim.outlog(sim.folder, "discard", "--tenant", old.tenant, "--reason", "it has left")
	for n := first; n < last; n++ {
		require.NotContains(sim.t, to.acceptedEvents(), n)
	}
}

// archiveTenant closes a tenant right after a commit, moves its file away, and brings it back. An invalid row
// prevents the closing until it is corrected.
func (sim *simulation) archiveTenant() {
	app, archive := sim.randomTenant(), sim.newName("archive")
	n, e := sim.addToLedger(app)
	app.insert(nil, e, n, invalid+payloadOf(n))
	app.wroteInvalid = true
	refusal, err := sim.command(sim.folder, "tenants", "close", app.tenant).CombinedOutput()
	require.Error(sim.t, err)
	require.Contains(sim.t, string(refusal), "invalid or held")
	sim.repairAndDrain()
	app.wroteInvalid = false

	sim.commitIn(app)
	app.close()
	sim.outlog(sim.folder, "tenants", "close", app.tenant)
	require.NoError(sim.t, os.Rename(app.path, archive))
	sim.repairAndDrain()
	sim.maybeStopped(func() { require.NoError(sim.t, os.Rename(archive, app.path)) })
	app.open()
	sim.commitIn(app)
}

// restoreTenant moves a file aside within the pattern, and puts a backup in its place once that was noticed.
func (sim *simulation) restoreTenant() {
	app, backup := sim.randomTenant(), sim.newName("backup")
	sim.commitIn(app)
	app.exec(`VACUUM INTO ?`, backup)
	sim.commitIn(app)
	sim.repairAndDrain()
	app.close()
	aside := app.tenant + ".old"
	require.NoError(sim.t, os.Rename(app.path, sim.tenantPath(aside)))
	sim.awaitTenant(aside, "copy")
	sim.maybeStopped(func() { require.NoError(sim.t, os.Rename(backup, app.path)) })
	app.open()
	sim.commitIn(app)
	sim.repairAndDrain()
	require.NoError(sim.t, os.Remove(sim.tenantPath(aside)))
	sim.awaitTenant(aside, "")
}

func (sim *simulation) tenantPath(name string) string {
	return filepath.Join(sim.folder, strings.Replace(tenantPattern, "*", name, 1))
}

// maybeStopped runs do while the service runs, or between two runs.
func (sim *simulation) maybeStopped(do func()) {
	if sim.random.IntN(2) == 0 {
		do()
	} else {
		sim.restart(do)
	}
}

func (sim *simulation) addTenant() {
	name := filepath.Base(sim.newName("t"))
	app := newApplication(sim.t, sim.tenantPath(name), appProfiles[sim.random.IntN(len(appProfiles))])
	app.tenant = name
	sim.apps = append(sim.apps, app)
	sim.commitIn(app)
}

// randomTenant returns one of the tenants, after adding one if there is none.
func (sim *simulation) randomTenant() *application {
	if len(sim.apps) == listed {
		sim.addTenant()
	}
	return sim.apps[listed+sim.random.IntN(len(sim.apps)-listed)]
}

// removeTenant deletes a file whose events have arrived, and confirms that after the warning.
func (sim *simulation) removeTenant() {
	app := sim.randomTenant()
	sim.commitIn(app) // so that a new or restored data directory knows the file
	sim.repairAndDrain()
	sim.maybeStopped(func() {
		app.close()
		require.NoError(sim.t, os.Remove(app.path))
	})
	sim.apps = slices.DeleteFunc(sim.apps, func(other *application) bool { return other == app })
	sim.awaitTenant(app.tenant, "missing")
	require.Contains(sim.t, sim.outlog(sim.folder, "status"), "tenants remove "+app.tenant)
	sim.outlog(sim.folder, "tenants", "remove", app.tenant)
	sim.awaitTenant(app.tenant, "")
}

// copyTenant leaves a backup in the pattern until it is held. Its newest rows may not have been imported yet.
func (sim *simulation) copyTenant() {
	app := sim.randomTenant()
	name := app.tenant + ".bak"
	sim.maybeStopped(func() {
		sim.commitIn(app)
		app.exec(`VACUUM INTO ?`, sim.tenantPath(name))
	})
	if sim.random.IntN(3) == 0 {
		sim.restart(func() {
			sim.loseDirectory()
			require.NoError(sim.t, os.Rename(app.copy(), sim.tenantPath(name))) // a new log can only compare the rows that are left
		})
	}
	sim.awaitTenant(name, "copy")
	require.NoError(sim.t, os.Remove(sim.tenantPath(name)))
	sim.awaitTenant(name, "")
}

// awaitTenant waits until `outlog tenants` shows a state, or "" for none.
func (sim *simulation) awaitTenant(name, state string) {
	sim.await(fmt.Sprintf("tenant %s to be %q", name, state), testkit.Limit, func() bool {
		var list struct {
			Tenants []struct{ Name, State string }
		}
		require.NoError(sim.t, json.Unmarshal([]byte(sim.outlog(sim.folder, "tenants", "--json")), &list))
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
