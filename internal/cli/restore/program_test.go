package restore

import (
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/event"
	"outlog/internal/base/platform"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
	"outlog/node"
	"outlog/store"
)

const (
	day         = 24 * time.Hour
	keptBackups = 2
)

var orderPlaced = event.Define[int]("order", "OrderPlaced")

// program is a Go program that opens its node for each action, on a machine with a clock of its own.
type program struct {
	t         *testing.T
	opts      node.Options
	backupDir string
	skew      time.Duration
}

func newProgram(t *testing.T) *program {
	p := &program{t: t, backupDir: testkit.RealTempDir(t)}
	p.skew = time.Until(time.Now().Truncate(day).Add(day / 2))
	p.opts = node.Options{
		Dir:      testkit.RealTempDir(t),
		NoBroker: true,
		Logger:   slog.New(slog.DiscardHandler),
		Now:      func() time.Time { return time.Now().Add(p.skew) },
	}
	_, err := dbtemplate.Create(t.Context(), p.database())
	require.NoError(t, err)
	p.withNode(func(*node.Node) {})
	return p
}

func (p *program) database() string {
	database, _ := p.opts.Paths()
	return database
}

func (p *program) withNode(do func(*node.Node)) {
	p.t.Helper()
	n, err := node.Open(p.t.Context(), p.opts)
	require.NoError(p.t, err)
	do(n)
	require.NoError(p.t, n.Close())
	awaitClosed(p.database())
}

func (p *program) placeOrder(name string) (position int64) {
	p.withNode(func(n *node.Node) {
		require.NoError(p.t, n.Update(p.t.Context(), func(tx *store.Tx) error {
			appended, err := n.Append(p.t.Context(), tx, orderPlaced.Event(name, 1))
			if err == nil {
				position = appended[0].Position
			}
			return err
		}))
	})
	return position
}

// backUp makes the daily backup if it is due, and returns the last sound one.
func (p *program) backUp(failpoint func(string) error) (path string, err error) {
	p.withNode(func(n *node.Node) {
		loop := backups.NewLoop(n.Store().Engine(), backups.Options{
			Dir:        p.backupDir,
			Next:       func(after time.Time) time.Time { return after.Truncate(day).Add(day) },
			Keep:       keptBackups,
			LogID:      n.Log().ID(),
			HasDataDir: p.opts.Dir != "",
			Logger:     p.opts.Logger,
			Failpoint:  failpoint,
		})
		if err = loop.Step(p.t.Context()); err == nil {
			path = loop.Last().Path
		}
	})
	return path, err
}

func (p *program) backUpTomorrow() string {
	p.skew += day
	path, err := p.backUp(nil)
	require.NoError(p.t, err)
	return path
}

func eventsIn(t *testing.T, database string) []string {
	t.Helper()
	return query(t, database, `SELECT aggregate_id FROM outbox ORDER BY position`)
}

// history is what the user of a program knows: the orders, and what each backup has.
type history struct {
	*program
	random *rand.Rand

	orders       []string
	lastPosition int64 // the highest one that a reader has seen, and that some file still shows

	contents map[string][]string // by the backup's path
	own      []string            // the backups since the last restore that must exist, oldest first
	newest   string
}

func TestRandomBackupsAndRestores(t *testing.T) {
	testkit.OnlyInCI(t)
	for run := range testkit.Sized(1, 12) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			h := &history{
				program:  newProgram(t),
				random:   rand.New(rand.NewPCG(testkit.Seed(t), uint64(run))),
				orders:   []string{},
				contents: map[string][]string{},
			}
			actions := []func(){
				h.order, h.order, h.setClock, h.setClock, h.backUpIfDue, h.backUpIfDue, h.backUpIfDue,
				h.killBackup, h.backUpClone, h.restoreAny,
			}

			for range testkit.Sized(40, 80) {
				actions[h.random.IntN(len(actions))]()
				h.checkBackups()
			}
		})
	}
}

func (h *history) order() {
	name := fmt.Sprint("order-", h.random.Uint32())
	position := h.placeOrder(name)

	require.Greater(h.t, position, h.lastPosition, "a reader would miss this event")
	h.orders = append(h.orders, name)
	h.lastPosition = position
}

func (h *history) setClock() {
	steps := []time.Duration{day, day, day, day, -day, 400 * day, -400 * day}
	h.skew += steps[h.random.IntN(len(steps))]
}

func (h *history) backUpIfDue() {
	path, err := h.backUp(nil)
	require.NoError(h.t, err)
	if slices.Contains(h.own, path) {
		return
	}

	require.NotContains(h.t, h.contents, path, "an earlier backup does not protect this file")
	h.contents[path] = slices.Clone(h.orders)
	h.newest = path
	h.own = append(h.own, path)
	if len(h.own) > keptBackups {
		delete(h.contents, h.own[0])
		h.own = h.own[1:]
	}
}

func (h *history) killBackup() { _, _ = h.backUp(killAt(1)) }

// backUpClone lets a copy of the whole directory run for some days with the same settings.
func (h *history) backUpClone() {
	clone := *h.program
	clone.opts.Dir = testkit.RealTempDir(h.t)
	clone.opts.Now = func() time.Time { return time.Now().Add(clone.skew) }
	require.NoError(h.t, os.CopyFS(clone.opts.Dir, os.DirFS(h.opts.Dir)))

	var paths []string
	for range keptBackups + 1 {
		paths = append(paths, clone.backUpTomorrow())
	}
	for _, path := range paths {
		require.NoError(h.t, os.RemoveAll(path))
	}
}

// restoreAny restores the directory or one backup, on this machine or a new one, and may be killed meanwhile.
func (h *history) restoreAny() {
	if h.newest == "" {
		return
	}
	opts, chosen := Options{Source: h.backupDir, Target: h.opts.Dir}, h.newest
	if h.random.IntN(2) == 0 {
		paths := slices.Sorted(maps.Keys(h.contents))
		chosen = paths[h.random.IntN(len(paths))]
		opts.Source = chosen
	}

	isMachineLost := h.random.IntN(3) == 0
	if isMachineLost {
		require.NoError(h.t, os.RemoveAll(h.opts.Dir))
		h.lastPosition = 0
		for path := range h.contents {
			h.lastPosition = max(h.lastPosition, h.headOf(path))
		}
	}

	opts.failpoint = killAt(1 + h.random.IntN(4))
	if _, err := restoreWith(opts); err != nil {
		require.ErrorIs(h.t, err, errKilled)
		_, err := node.Open(h.t.Context(), h.opts)
		require.ErrorContains(h.t, err, "has not finished")
		_, err = restoreWith(opts)
		require.NoError(h.t, err)
	}

	if !isMachineLost {
		oldLogs, err := filepath.Glob(filepath.Join(h.opts.Dir, "*.before-restore-*", "outlog.db"))
		require.NoError(h.t, err)
		hasOldOrders := func(path string) bool { return slices.Equal(h.orders, eventsIn(h.t, path)) }
		require.True(h.t, slices.ContainsFunc(oldLogs, hasOldOrders), "the old log is kept")
	}
	h.orders = slices.Clone(h.contents[chosen])
	h.own = nil
	require.Equal(h.t, h.orders, eventsIn(h.t, h.database()))
}

func (h *history) headOf(backup string) int64 {
	head, err := queryInt(h.t.Context(), node.DatabasePath(backup), `SELECT coalesce(max(position), 0) FROM outbox`)
	require.NoError(h.t, err)
	return head
}

// checkBackups checks that exactly the expected backups exist, each with its orders.
func (h *history) checkBackups() {
	paths, err := filepath.Glob(filepath.Join(h.backupDir, "[^.]*"))
	require.NoError(h.t, err)
	require.ElementsMatch(h.t, slices.Collect(maps.Keys(h.contents)), paths)

	for path, orders := range h.contents {
		require.Equal(h.t, orders, eventsIn(h.t, node.DatabasePath(path)))
	}
}

func TestBackupsSurviveARestoreByHand(t *testing.T) {
	p := newProgram(t)
	p.placeOrder("tea")
	older := p.backUpTomorrow()
	p.placeOrder("coffee")
	newer := p.backUpTomorrow()

	require.NoError(t, platform.CopyFile(t.Context(), node.DatabasePath(older), p.database())) // The file keeps its id.
	for range keptBackups + 1 {
		p.backUpTomorrow()
	}

	require.DirExists(t, newer)
}

func TestRestoreOfAPlainCopy(t *testing.T) {
	for _, orderCount := range []int{0, 1} {
		t.Run(fmt.Sprint(orderCount, " orders"), func(t *testing.T) {
			p := newProgram(t)
			for range orderCount {
				p.placeOrder("tea")
			}
			plainCopy := filepath.Join(t.TempDir(), "replica.db")
			require.NoError(t, platform.CopyFile(t.Context(), p.database(), plainCopy))
			lost := p.placeOrder("coffee")
			require.NoError(t, os.RemoveAll(p.opts.Dir))

			_, err := restoreWith(Options{Source: plainCopy, Target: p.opts.Dir})

			require.NoError(t, err)
			require.Equal(t, lost+500_000, p.placeOrder("cocoa"))
		})
	}
}

// The first backup after a restore has no new event yet, but shows which positions follow.
func TestSecondRestoreOfABackupUsesOtherPositions(t *testing.T) {
	p := newProgram(t)
	p.placeOrder("tea")
	backup := p.backUpTomorrow()
	loseAndRestore := func() {
		require.NoError(t, os.RemoveAll(p.opts.Dir))
		_, err := restoreWith(Options{Source: backup, Target: p.opts.Dir})
		require.NoError(t, err)
	}

	loseAndRestore()
	p.backUpTomorrow()
	lost := p.placeOrder("coffee")
	loseAndRestore()

	require.Greater(t, p.placeOrder("cocoa"), lost)
}

func TestRestoreNamesALaterBackup(t *testing.T) {
	p := newProgram(t)
	p.placeOrder("tea")
	older := p.backUpTomorrow()
	p.placeOrder("coffee")
	newer := p.backUpTomorrow()

	olderOut, err := restoreWith(Options{Source: older, Target: p.opts.Dir})
	require.NoError(t, err)
	newerOut, err := restoreWith(Options{Source: newer, Target: p.opts.Dir})
	require.NoError(t, err)

	require.Contains(t, olderOut, "LOST: 1 later event")
	require.Contains(t, olderOut, "LATER events, up to position 2")
	require.Contains(t, olderOut, newer)
	require.NotContains(t, newerOut, "LATER")
}

func TestRestoreSkipsADamagedBackup(t *testing.T) {
	p := newProgram(t)
	p.placeOrder("tea")
	p.backUpTomorrow()
	p.placeOrder("coffee")
	require.NoError(t, os.Truncate(node.DatabasePath(p.backUpTomorrow()), 4096))

	out, err := restoreWith(Options{Source: p.backupDir, Target: p.opts.Dir})

	require.NoError(t, err)
	require.Contains(t, out, "Skipping a damaged backup")
	require.Equal(t, []string{"tea"}, eventsIn(t, p.database()))
}

func TestCopyThatFailsItsChecks(t *testing.T) {
	p := newProgram(t)
	p.placeOrder("tea")
	damaged := filepath.Join(t.TempDir(), "outlog.db")
	require.NoError(t, platform.CopyFile(t.Context(), p.database(), damaged))
	execIn(t, damaged, `DROP TRIGGER outbox_no_update; UPDATE outbox SET payload = CAST('2' AS BLOB)`)

	_, err := restoreWith(Options{Source: damaged, Target: p.opts.Dir})
	require.ErrorContains(t, err, "add .failed-verify to the file's name")

	require.NoError(t, os.Rename(damaged, damaged+".failed-verify"))
	out, err := restoreWith(Options{Source: damaged + ".failed-verify", Target: p.opts.Dir})
	require.NoError(t, err)
	require.Contains(t, out, "DAMAGED")
}

func TestMirrorDoesNotReplaceItsSource(t *testing.T) {
	source := newProgram(t)
	source.placeOrder("tea")
	source.backUpTomorrow()
	mirror := *source
	mirror.opts.Dir = testkit.RealTempDir(t)
	mirror.opts.NoBroker = false
	mirror.opts.NATS.URL = "nats://127.0.0.1:9" // The node does not run, so it never connects.
	source.withNode(func(n *node.Node) { mirror.opts.Mirror.Log = n.Log().ID() })
	mirrorBackup := mirror.backUpTomorrow()

	_, err := restoreWith(Options{Source: mirrorBackup, Target: source.opts.Dir})
	require.ErrorContains(t, err, "cannot take the place of its source")

	require.NoError(t, os.RemoveAll(source.opts.Dir))
	_, err = restoreWith(Options{Source: mirrorBackup, Target: source.opts.Dir})
	require.ErrorContains(t, err, "cannot take the place of its source", "on a new machine, the source's backups show its place")

	require.NoError(t, os.RemoveAll(mirror.opts.Dir))
	_, err = restoreWith(Options{Source: mirrorBackup, Target: mirror.opts.Dir})
	require.NoError(t, err)
	mirror.withNode(func(*node.Node) {})
}

func TestProgramWithADatabaseFile(t *testing.T) {
	p := newProgram(t)
	p.opts.DB, p.opts.Dir = filepath.Join(testkit.RealTempDir(t), "shop"), ""
	p.placeOrder("tea")
	p.backUpTomorrow()
	require.NoError(t, os.RemoveAll(filepath.Dir(p.opts.DB)))

	_, err := restoreWith(Options{Source: p.backupDir, Target: p.opts.DB})

	require.NoError(t, err)
	require.Equal(t, []string{"tea"}, eventsIn(t, p.opts.DB))
}
