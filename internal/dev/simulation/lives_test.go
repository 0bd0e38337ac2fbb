//go:build unix

package simulation

import (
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

	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
)

var lives = flag.Int("lives", testkit.Sized(1, 6), "how many lives TestDeploymentLives runs; TestConfigurationLives and TestCaptureLives run up to 4, or a third and a tenth")

// onlyWholeOrSoak skips a test, unless tests run to their full length or -lives asks for several lives.
func onlyWholeOrSoak(t *testing.T) {
	if *lives == 1 {
		testkit.OnlyWhole(t)
	}
}

// stepsPerLife is the length of a life.
const stepsPerLife = 40

// asOutlog is the variable that makes the test's binary run as outlog.
const asOutlog = "LIVES_AS_OUTLOG"

func TestMain(m *testing.M) {
	if os.Getenv(asOutlog) != "" {
		os.Exit(cli.Main(os.Args[1:], os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// TestDeploymentLives: after each step, every row that some target has not got is still in its
// table, and a healthy aggregate's event arrives whatever else fails. At the end, every committed row has reached every target that wants it, under one id
// and first in the order of its aggregate; nothing else has arrived; and the files are intact.
func TestDeploymentLives(t *testing.T) {
	t.Parallel()
	seed := testkit.Seed(t)
	for n := range *lives {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			l := newLife(t, n, rand.New(rand.NewPCG(seed, uint64(n))))
			if n%2 == 1 {
				l.hasPattern = true
				l.configure()
				l.addTenant()
			}
			l.start()
			for range stepsPerLife {
				s := l.pick()
				l.story = append(l.story, s.name)
				s.do(l)
				l.checkTables()
				l.checkHealthyAggregate()
			}
			l.settle()
			l.service.stop()
			l.checkArrivals()
			for _, app := range l.apps {
				require.Equal(t, []string{"ok"}, app.column(`PRAGMA integrity_check`))
			}
		})
	}
}

// life is one deployment: two applications, two targets and outlog.
type life struct {
	t       *testing.T
	random  *rand.Rand
	root    string // holds the folder and its backups
	folder  string // of the applications' files and outlog.yaml
	apps    []*application
	targets []*receiver
	pager   *receiver // of notifications
	service *service
	ledger  []*event
	backup  string // the latest, "" for none
	from    string // the value of --from
	names   int    // of folders made so far
	story   []string

	leastConcurrency int
	hasPattern       bool // applications may be added as tenants
}

// event is what the ledger knows about a committed row or a posted event. Its payload has its
// index in the ledger.
type event struct {
	app        *application // nil for a posted one
	aggregate  string
	kind       string
	mayLack    bool // it was posted, and the data directory was lost since; or its tenant has a successor
	superseded bool
}

func newLife(t *testing.T, n int, random *rand.Rand) *life {
	l := &life{t: t, random: random, root: t.TempDir(), from: "beginning"}
	l.folder = l.newName("shop")
	require.NoError(t, os.Mkdir(l.folder, 0o700))
	for i, name := range []string{"north.db", "south.db"} {
		l.apps = append(l.apps, newApplication(t, filepath.Join(l.folder, name), habits[(2*n+i)%len(habits)]))
	}
	l.targets = []*receiver{newReceiver(t, "crm", "*"), newReceiver(t, "mail", "Paid")}
	l.pager = newReceiver(t, "notify", "")
	l.configure()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the life: %s\noutlog said:\n%s", strings.Join(l.story, ", "), l.said())
		}
	})
	return l
}

func (l *life) newName(what string) string {
	l.names++
	return filepath.Join(l.root, fmt.Sprint(what, l.names))
}

// configure writes outlog.yaml.
func (l *life) configure() { l.configureWith(l.targets) }

func (l *life) configureWith(targets []*receiver) {
	text := fmt.Sprintf("database:\n  - %s\n  - %s\n", filepath.Base(l.apps[0].path), filepath.Base(l.apps[1].path))
	if l.hasPattern {
		text += "  - " + tenantPattern + "\ndir: data.outlog\n"
	}
	text += fmt.Sprintf("http: 127.0.0.1:0\nnotify: %s\ndeliver:\n", l.pager.url)
	for _, r := range targets {
		text += fmt.Sprintf("  %s: { webhook: %q, types: %q, concurrency: %d, attempts: 1000, timeout: 2s, backoff: 20ms..200ms }\n", r.name, r.url, r.types, max(1+l.random.IntN(8), l.leastConcurrency))
	}
	next := filepath.Join(l.root, "next.yaml") // a reload that is under way must not read half of it
	require.NoError(l.t, os.WriteFile(next, []byte(text), 0o600))
	require.NoError(l.t, os.Rename(next, filepath.Join(l.folder, "outlog.yaml")))
}

// missing returns the events that a target wants and has not got.
func (l *life) missing() (list []int) {
	for _, r := range l.targets {
		got := r.got()
		for n, e := range l.ledger {
			if _, ok := got[n]; !ok && r.wants(e.kind) && !e.mayLack && !e.superseded {
				list = append(list, n)
			}
		}
	}
	return list
}

// checkTables checks the promise that the applications' files hold every undelivered event. The
// tables are read first: a row that is gone then must have arrived before.
func (l *life) checkTables() {
	there := map[*application][]int{}
	for _, app := range l.apps {
		there[app] = app.events()
	}
	for _, n := range l.missing() {
		if app := l.ledger[n].app; app != nil {
			require.Contains(l.t, there[app], n, "an undelivered row was deleted from %s", app.path)
		}
	}
}

// settle repairs receivers and rows, with at most one command for each target, and waits until
// everything has arrived.
func (l *life) settle() {
	for _, r := range l.targets {
		l.change(r, healthy)
	}
	for _, app := range l.apps {
		app.correct()
	}
	next := time.Now()
	for end := time.Now().Add(testkit.Limit); len(l.missing()) > 0; time.Sleep(5 * time.Millisecond) {
		require.True(l.t, time.Now().Before(end), "events %v have not arrived", l.missing())
		if time.Now().After(next) && slices.ContainsFunc(l.apps, func(a *application) bool { return a.wroteInvalid }) {
			l.resolveInvalidRows()
			next = time.Now().Add(500 * time.Millisecond)
		}
	}
}

// checkArrivals compares what the receivers got with the ledger.
func (l *life) checkArrivals() {
	idOf, eventOf := map[int]string{}, map[string]int{}
	for _, r := range l.targets {
		seen, last := map[int]bool{}, map[string]int{}
		for _, a := range r.all() {
			n := a.Payload.N
			require.True(l.t, n >= 0 && n < len(l.ledger), "%s got an event that was never committed", r.name)
			e := l.ledger[n]
			require.False(l.t, e.superseded, "%s got the superseded event %d", r.name, n)
			tenant, aggregateID := e.delivered()
			require.True(l.t, r.wants(e.kind) && a.Type == e.kind && a.AggregateID == aggregateID && a.Headers.Tenant == tenant, "%s got %+v for %+v", r.name, a, e)
			if _, ok := idOf[n]; !ok {
				idOf[n] = a.EventID
			}
			if _, ok := eventOf[a.EventID]; !ok {
				eventOf[a.EventID] = n
			}
			require.Equal(l.t, idOf[n], a.EventID, "event %d has two ids", n)
			require.Equal(l.t, eventOf[a.EventID], n, "two events have one id")
			if a.accepted && !seen[n] {
				require.LessOrEqual(l.t, last[e.aggregate], n, "%s got the events of %s out of order", r.name, e.aggregate)
				seen[n], last[e.aggregate] = true, n
			}
		}
	}
}
