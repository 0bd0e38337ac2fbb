//go:build unix

package simulation

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestConfigurationLives changes the configuration between starts and at reloads. After each step,
// a row is gone only if a target was offered its event and all that owe it have delivered it. At
// checkpoints, the counts of `outlog status` equal those of the ledger. At the end, each target has
// got exactly the events that were meant for it.
func TestConfigurationLives(t *testing.T) {
	onlyWholeOrSoak(t)
	t.Parallel()
	seed := testkit.Seed(t)

	for n := range max(min(*simulationCount, 4), *simulationCount/3) {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			d := newDeployment(t, n, rand.New(rand.NewPCG(seed, uint64(n))))
			d.start()

			for range stepsPerSimulation {
				change := changes[d.random.IntN(len(changes))]
				d.stepNames = append(d.stepNames, change.name)
				change.do(d)
				d.write()
				d.checkRows()
			}

			// Let every target finish.
			for _, tgt := range d.known {
				d.resumeTarget(tgt)
			}
			d.checkpoint()
			d.service.stop()
			d.checkRows()
			d.checkArrivals()
			for _, tgt := range d.all {
				require.ElementsMatch(t, tgt.owed, slices.Collect(maps.Keys(tgt.acceptedEvents())), tgt.name)
			}
		})
	}
}

var changes = []struct {
	name string
	do   func(*deployment)
}{
	{"add a target", (*deployment).addTarget},
	{"add a target", (*deployment).addTarget},
	{"rename a target", onTarget(func(d *deployment, tgt *target) {
		d.drainAndPause(tgt)
		d.apply(func() { tgt.listed = false; d.newTarget() })
	})},
	{"take a target out", onTarget(func(d *deployment, tgt *target) { d.drainAndPause(tgt); d.apply(func() { tgt.listed = false }) })},
	{"remove a target", onTarget((*deployment).removeTarget)},
	{"pause a target", onTarget((*deployment).drainAndPause)},
	{"bring a target back", onTarget((*deployment).resumeTarget)},
	{"receiver fails", onTarget(func(_ *deployment, tgt *target) { tgt.setBehaviour(status(http.StatusInternalServerError, "")) })},
	{"change a filter", onTarget(func(d *deployment, tgt *target) {
		d.resumeTarget(tgt)
		d.checkpoint()
		d.apply(func() { d.chooseFilter(tgt) })

		// The earlier events of an added type may now be dead letters, which the ledger does not owe.
		d.checkpoint()
		d.outlog(d.folder, "discard", "--target", tgt.name, "--reason", "before the type was added")
	})},
	{"add a file", (*deployment).addFile},
	{"remove a file", (*deployment).removeFile},
	{"switch capture", func(d *deployment) { d.whileStopped(func() { d.captures = !d.captures }) }},
	{"once", (*deployment).checkSinglePass},
	{"kill", func(d *deployment) { d.restart(func() {}) }},
	{"trim", func(d *deployment) { d.trim() }},
	{"checkpoint", (*deployment).checkpoint},
}

// deployment is a simulation whose configuration changes.
type deployment struct {
	*simulation
	log      []int // the ledger's indexes of the events that outlog must have imported
	deleted  []int // those whose rows are gone
	all      []*target
	known    []*target // to the data directory
	gone     []*application
	captures bool
}

// target is what the ledger knows about a target.
type target struct {
	*receiver
	types, when  string
	from         string
	listed, held bool // in outlog.yaml; paused or not listed
	start        int  // index in the log of its first event
	added        int  // length of the log when it was added
	cursor       int  // while it is held: index in the log of the first event that it has not finished
	owed         []int
	skipped      []int // by when
}

func newDeployment(t *testing.T, n int, random *rand.Rand) *deployment {
	d := &deployment{simulation: newSimulation(t, n, random)}
	d.targets = nil
	d.apps[0].exec(`CREATE TABLE users (id INTEGER PRIMARY KEY, name)`)
	if n%2 == 1 {
		d.newTarget()
	}
	d.configure()
	return d
}

// configure writes outlog.yaml.
func (d *deployment) configure() {
	var files []string
	for _, app := range d.apps {
		files = append(files, strings.TrimPrefix(app.path, d.folder+"/"))
	}
	text := fmt.Sprintf("database: [%s]\nhttp: 127.0.0.1:0\n", strings.Join(files, ", "))
	if d.captures {
		text += fmt.Sprintf("capture:\n  users: { columns: name, database: %s }\n", files[0])
	}
	heading := "deliver:\n"
	for _, tgt := range d.known {
		if tgt.listed {
			text += heading + fmt.Sprintf("  %s: { webhook: %q, types: %q, attempts: 1000, backoff: 20ms..200ms%s%s }\n", tgt.name, tgt.url, tgt.types, tgt.when, tgt.from)
			heading = ""
		}
	}
	require.NoError(d.t, os.WriteFile(filepath.Join(d.folder, "outlog.yaml"), []byte(text), 0o600))
}

// write commits a few rows.
func (d *deployment) write() {
	before := len(d.ledger)
	d.commit()
	d.recordImports(before)
}

// recordImports adds the ledger's events from index first on to the log.
func (d *deployment) recordImports(first int) {
	for n := first; n < len(d.ledger); n++ {
		d.log = append(d.log, n)
		for _, tgt := range d.known {
			d.offer(tgt, n)
		}
	}
}

func (d *deployment) offer(tgt *target, n int) {
	switch wanted, _ := path.Match(tgt.types, d.ledger[n].kind); {
	case wanted && tgt.when != "" && n%2 == 1:
		tgt.skipped = append(tgt.skipped, n)
	case wanted:
		tgt.owed = append(tgt.owed, n)
	}
}

func (d *deployment) chooseFilter(tgt *target) {
	tgt.types = []string{"*", "Paid", "Placed", "Pa*", "P*d"}[d.random.IntN(5)]
	tgt.when = []string{"", "", ", when: '.payload.n % 2 == 0'"}[d.random.IntN(3)]
}

// newTarget adds a target to the ledger. The caller writes the configuration.
func (d *deployment) newTarget() {
	tgt := &target{receiver: newReceiver(d.t, fmt.Sprint("target-", len(d.all)), "*"), listed: true, start: len(d.log), added: len(d.log)}
	d.chooseFilter(tgt)
	switch n := d.random.IntN(6); {
	case n == 0:
		tgt.from = ", from: now"
	case n == 1:
		tgt.from, tgt.start = ", from: beginning", 0
	case len(d.known) == 0:
		tgt.start = 0
		for _, removed := range d.all {
			tgt.start = max(tgt.start, removed.cursor)
		}
	}
	for _, n := range d.log[tgt.start:] {
		d.offer(tgt, n)
	}
	d.all, d.known, d.targets = append(d.all, tgt), append(d.known, tgt), append(d.targets, tgt.receiver)
}

// onTarget returns a change of a random target, which changes nothing while there is none.
func onTarget(do func(*deployment, *target)) func(*deployment) {
	return func(d *deployment) {
		if len(d.known) > 0 {
			do(d, d.known[d.random.IntN(len(d.known))])
		}
	}
}

func (d *deployment) addTarget() {
	if len(d.known) < 3 {
		d.apply(d.newTarget)
	}
}

// drainAndPause lets a target finish its events, and pauses it.
func (d *deployment) drainAndPause(tgt *target) {
	if !tgt.held {
		d.checkpoint()
		d.outlog(d.folder, "pause", tgt.name)
		tgt.held, tgt.cursor = true, len(d.log)
	}
}

// resumeTarget lets a target deliver again.
func (d *deployment) resumeTarget(tgt *target) {
	if !tgt.listed {
		d.apply(func() { tgt.listed = true })
	}
	if tgt.held {
		tgt.held = false
		d.outlog(d.folder, "resume", tgt.name)
	}
}

// removeTarget gives up the events that wait for a target.
func (d *deployment) removeTarget(tgt *target) {
	d.drainAndPause(tgt)
	d.whileStopped(func() {
		d.outlog(d.folder, "targets", "remove", tgt.name)
		d.known = slices.DeleteFunc(d.known, func(other *target) bool { return other == tgt })
		tgt.owed = slices.DeleteFunc(tgt.owed, func(n int) bool { return slices.Contains(d.log[tgt.cursor:], n) })
	})
}

// apply changes the targets at a reload or at a restart.
func (d *deployment) apply(change func()) {
	if d.random.IntN(2) == 0 {
		d.whileStopped(change)
		return
	}
	d.awaitImport()
	reloads := func() int { return strings.Count(string(d.serviceLog()), "configuration read again") }
	before := reloads()
	change()
	d.configure()
	d.service.signal(syscall.SIGHUP)
	d.await("the reload", testkit.Limit, func() bool { return reloads() > before })
}

// whileStopped changes the configuration between two starts.
func (d *deployment) whileStopped(change func()) {
	d.awaitImport()
	d.restart(func() { change(); d.configure() })
}

// addFile adds a tenant whose file has the name of every other tenant's, and rows from before.
func (d *deployment) addFile() {
	folder := filepath.Join(d.folder, filepath.Base(d.newName("tenant")))
	require.NoError(d.t, os.Mkdir(folder, 0o700))
	app, first := newApplication(d.t, filepath.Join(folder, "app.db"), appProfiles[d.random.IntN(len(appProfiles))]), len(d.ledger)
	for range 3 {
		n, e := d.addToLedger(app)
		app.insert(nil, e, n, payloadOf(n))
	}
	d.whileStopped(func() {
		d.apps = append(d.apps, app)
		if d.from = []string{"now", "beginning"}[d.random.IntN(2)]; d.from == "beginning" {
			d.recordImports(first)
		}
	})
	d.from = "beginning"
}

// removeFile takes a tenant away. Its folder is moved, so that its rows can still be checked.
func (d *deployment) removeFile() {
	if len(d.apps) <= 2 {
		return
	}
	d.whileStopped(func() {
		app, to := d.apps[2], d.newName("former")
		app.close()
		require.NoError(d.t, os.Rename(filepath.Dir(app.path), to))
		app.path = filepath.Join(to, "app.db")
		app.open()
		d.apps, d.gone = slices.Delete(d.apps, 2, 3), append(d.gone, app)
	})
}

// checkSinglePass requires that one pass delivers what a service would.
func (d *deployment) checkSinglePass() {
	d.checkpoint()
	d.restart(func() {
		d.write()
		d.outlog(d.folder, "run", "--once")
		for _, tgt := range d.known {
			if !tgt.held {
				require.ElementsMatch(d.t, tgt.owed, slices.Collect(maps.Keys(tgt.acceptedEvents())), tgt.name)
			}
		}
	})
}

// counts is what `outlog status` says about a target.
type counts struct{ Waiting, Delivered, Skipped int }

// status returns the number of events in the log, the counts of each target, and the targets
// whose cursor is behind.
func (d *deployment) status() (head int, all map[string]counts, behind []string) {
	var s struct {
		Head      int
		Consumers []struct {
			Name             string
			Position, Parked int
			Lag              int `json:"lag_events"`
			Recent           struct{ Delivered, Skipped int }
		}
	}
	require.NoError(d.t, json.Unmarshal([]byte(d.outlog(d.folder, "status", "--json")), &s))
	all = map[string]counts{}
	for _, c := range s.Consumers {
		if all[c.Name] = (counts{c.Lag + c.Parked, c.Recent.Delivered, c.Recent.Skipped}); c.Position < s.Head {
			behind = append(behind, c.Name)
		}
	}
	return s.Head, all, behind
}

func (d *deployment) awaitImport() {
	d.await("the import", testkit.Limit, func() bool { head, _, _ := d.status(); return head == len(d.log) })
}

// checkpoint repairs the receivers, and waits until status shows the counts of the ledger.
func (d *deployment) checkpoint() {
	want := map[string]counts{}
	for _, tgt := range d.known {
		tgt.setBehaviour(healthy)
		var c counts
		for _, n := range slices.Concat(tgt.owed, tgt.skipped) {
			switch {
			case tgt.held && slices.Contains(d.log[tgt.cursor:], n):
				c.Waiting++
			case slices.Contains(tgt.owed, n):
				c.Delivered++
			default:
				c.Skipped++
			}
		}
		want[tgt.name] = c
	}
	for end := time.Now().Add(testkit.Limit); ; time.Sleep(10 * time.Millisecond) {
		head, got, behind := d.status()
		moves := slices.ContainsFunc(d.known, func(tgt *target) bool { return !tgt.held && slices.Contains(behind, tgt.name) })
		if head == len(d.log) && maps.Equal(want, got) && !moves {
			return
		}
		require.True(d.t, time.Now().Before(end), "status has %d events and %v, and the ledger %d and %v", head, got, len(d.log), want)
	}
}

// checkRows requires a reason for every row that is gone. The tables are read first: a row that is
// gone then must have arrived before.
func (d *deployment) checkRows() {
	var there []int
	for _, app := range slices.Concat(d.apps, d.gone) {
		there = append(there, app.events()...)
	}
	for n := range d.ledger {
		if at := slices.Index(d.log, n); !slices.Contains(there, n) && !slices.Contains(d.deleted, n) {
			offered := slices.ContainsFunc(d.all, func(tgt *target) bool { return at >= tgt.start && (!tgt.held || at < tgt.cursor) })
			require.True(d.t, offered, "row %d was deleted, but no target was offered its event", n)
			for _, tgt := range d.known {
				_, got := tgt.acceptedEvents()[n]
				// A target that was added with an earlier start may have come after the deletion.
				require.True(d.t, got || !slices.Contains(tgt.owed, n) || at < tgt.added, "row %d was deleted before %s had its event", n, tgt.name)
			}
			d.deleted = append(d.deleted, n)
		}
	}
}
