//go:build unix

package simulation

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/standalone"
)

var simulationCount = flag.Int("lives", testkit.Sized(1, 6), "how many lives TestDeploymentLives runs; TestConfigurationLives and TestCaptureLives run up to 4, or a third and a tenth")

// onlyWholeOrSoak skips a test, unless tests run to their full length or -lives asks for several lives.
func onlyWholeOrSoak(t *testing.T) {
	if *simulationCount == 1 {
		testkit.OnlyWhole(t)
	}
}

// stepsPerSimulation is the number of random steps in each simulation.
const stepsPerSimulation = 40

// asOutlog is the variable that makes the test's binary run as outlog.
const asOutlog = "LIVES_AS_OUTLOG"

func TestMain(m *testing.M) {
	if os.Getenv(asOutlog) != "" {
		os.Exit(standalone.Main(os.Args[1:], os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// TestDeploymentLives takes the real service through random steps. After each step, every row that some
// target lacks is still in its table, and a healthy aggregate's event arrives whatever else fails. At the
// end, every committed row has reached every target that wants it, under one id and first in the order of
// its aggregate. Nothing else has arrived, and the files are intact.
func TestDeploymentLives(t *testing.T) {
	t.Parallel()
	seed := testkit.Seed(t)

	for n := range *simulationCount {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			sim := newSimulation(t, n, rand.New(rand.NewPCG(seed, uint64(n))))
			if hasTenants := n%2 == 1; hasTenants {
				sim.hasPattern = true
				sim.configure()
				sim.addTenant()
			}
			sim.start()

			for range stepsPerSimulation {
				next := sim.randomStep()
				sim.stepNames = append(sim.stepNames, next.name)
				next.do(sim)
				sim.checkTables()
				sim.checkHealthyAggregate()
			}
			sim.repairAndDrain()
			sim.service.stop()

			sim.checkArrivals()
			for _, app := range sim.apps {
				require.Equal(t, []string{"ok"}, app.column(`PRAGMA integrity_check`))
			}
		})
	}
}

// simulation is one deployment: two applications, two targets and outlog. Test names and the -lives flag call
// it a life.
type simulation struct {
	t         *testing.T
	random    *rand.Rand
	root      string // holds the folder and its backups
	folder    string // of the applications' files and outlog.yaml
	apps      []*application
	targets   []*receiver
	pager     *receiver // of notifications
	service   *service
	ledger    []*event
	backup    string // the latest, "" for none
	from      string // the value of --from
	names     int    // of folders made so far
	stepNames []string

	leastConcurrency int
	hasPattern       bool // applications may be added as tenants
}

// event is what the ledger knows about a committed row or a posted event. Its payload has its
// index in the ledger.
type event struct {
	app        *application // nil for a posted one
	aggregate  string
	kind       string
	mayLack    bool // it was posted, and the data directory was lost since; its tenant has a successor; or a rollout has cancelled it
	superseded bool
}

func newSimulation(t *testing.T, n int, random *rand.Rand) *simulation {
	sim := &simulation{t: t, random: random, root: t.TempDir(), from: "beginning"}
	sim.folder = sim.newName("shop")
	require.NoError(t, os.Mkdir(sim.folder, 0o700))
	for i, name := range []string{"north.db", "south.db"} {
		sim.apps = append(sim.apps, newApplication(t, filepath.Join(sim.folder, name), appProfiles[(2*n+i)%len(appProfiles)]))
	}
	sim.targets = []*receiver{newReceiver(t, "crm", "*"), newReceiver(t, "mail", "Paid")}
	sim.pager = newReceiver(t, "notify", "")
	sim.configure()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the life: %s\noutlog said:\n%s", strings.Join(sim.stepNames, ", "), sim.serviceLog())
		}
	})
	return sim
}

func (sim *simulation) newName(what string) string {
	sim.names++
	return filepath.Join(sim.root, fmt.Sprint(what, sim.names))
}

// configure writes outlog.yaml.
func (sim *simulation) configure() { sim.configureWith(sim.targets) }

func (sim *simulation) configureWith(targets []*receiver) {
	text := fmt.Sprintf("database:\n  - %s\n  - %s\n", filepath.Base(sim.apps[0].path), filepath.Base(sim.apps[1].path))
	if sim.hasPattern {
		text += "  - " + tenantPattern + "\ndir: data.outlog\n"
	}
	text += fmt.Sprintf("http: 127.0.0.1:0\nnotify: %s\ndeliver:\n", sim.pager.url)
	for _, r := range targets {
		keys := fmt.Sprintf("concurrency: %d, timeout: %s", max(1+sim.random.IntN(8), sim.leastConcurrency), cmp.Or(r.timeout, 2*time.Second))
		if r.formerly != "" {
			keys += ", formerly: " + r.formerly
		}
		text += fmt.Sprintf("  %s: { webhook: %q, types: %q, attempts: 1000, backoff: 20ms..200ms, %s }\n", r.name, r.url, r.types, keys)
	}
	next := filepath.Join(sim.root, "next.yaml") // a reload that is under way must not read half of it
	require.NoError(sim.t, os.WriteFile(next, []byte(text), 0o600))
	require.NoError(sim.t, os.Rename(next, filepath.Join(sim.folder, "outlog.yaml")))
}

// missingEvents returns the events that a target wants and has not got.
func (sim *simulation) missingEvents() (list []int) {
	for _, r := range sim.targets {
		got := r.acceptedEvents()
		for n, e := range sim.ledger {
			if _, ok := got[n]; !ok && r.wants(e.kind) && !e.mayLack && !e.superseded {
				list = append(list, n)
			}
		}
	}
	return list
}

// checkTables checks the promise that the applications' files hold every undelivered event. The
// tables are read first: a row that is gone then must have arrived before.
func (sim *simulation) checkTables() {
	there := map[*application][]int{}
	for _, app := range sim.apps {
		there[app] = app.events()
	}
	for _, n := range sim.missingEvents() {
		if app := sim.ledger[n].app; app != nil {
			require.Contains(sim.t, there[app], n, "an undelivered row was deleted from %s", app.path)
		}
	}
}

// repairAndDrain repairs receivers and rows, with at most one command for each target, and waits until
// everything has arrived.
func (sim *simulation) repairAndDrain() {
	for _, r := range sim.targets {
		sim.changeBehaviour(r, healthy)
	}
	for _, app := range sim.apps {
		app.fixInvalidRows()
	}
	next := time.Now()
	for end := time.Now().Add(testkit.Limit); len(sim.missingEvents()) > 0; time.Sleep(5 * time.Millisecond) {
		require.True(sim.t, time.Now().Before(end), "events %v have not arrived", sim.missingEvents())
		if time.Now().After(next) && slices.ContainsFunc(sim.apps, func(a *application) bool { return a.wroteInvalid }) {
			sim.resolveInvalidRows()
			next = time.Now().Add(500 * time.Millisecond)
		}
	}
}

// checkArrivals compares what the receivers got with the ledger.
func (sim *simulation) checkArrivals() {
	idOf, eventOf := map[int]string{}, map[string]int{}
	for _, r := range sim.targets {
		seen, last := map[int]bool{}, map[string]int{}
		for _, a := range r.allArrivals() {
			n := a.Payload.N
			require.True(sim.t, n >= 0 && n < len(sim.ledger), "%s got an event that was never committed", r.name)
			e := sim.ledger[n]
			require.False(sim.t, e.superseded, "%s got the superseded event %d", r.name, n)
			tenant, aggregateID := e.delivered()
			require.True(sim.t, r.wants(e.kind) && a.Type == e.kind && a.AggregateID == aggregateID && a.Headers.Tenant == tenant, "%s got %+v for %+v", r.name, a, e)
			if _, ok := idOf[n]; !ok {
				idOf[n] = a.EventID
			}
			if _, ok := eventOf[a.EventID]; !ok {
				eventOf[a.EventID] = n
			}
			require.Equal(sim.t, idOf[n], a.EventID, "event %d has two ids", n)
			require.Equal(sim.t, eventOf[a.EventID], n, "two events have one id")
			if a.accepted && !seen[n] {
				require.LessOrEqual(sim.t, last[e.aggregate], n, "%s got the events of %s out of order", r.name, e.aggregate)
				seen[n], last[e.aggregate] = true, n
			}
		}
	}
}
