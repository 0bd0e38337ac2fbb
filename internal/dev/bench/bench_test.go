package bench

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run"
	"outlog/node"
	"outlog/outbox"
)

// tiny does everything once and proves nothing about speed.
var tiny = Size{rounds: 1, appends: 100, backlogEvents: 300, pipelineTime: 10 * time.Millisecond, latencyTime: time.Second, quietEvents: 3, pendingEvents: 200, capturedRows: []int{300},
	growthSeconds: 1, growthCounts: []int{1, 2}, fileCounts: []int{2, 3}, largeLogEvents: 400} // The relay's step publishes all of this log.

// inProcessService is the shop as a service, in the process of the test.
type inProcessService struct {
	stop func()
	done chan error
}

func (p inProcessService) PID() int { return os.Getpid() }

func (p inProcessService) Stop(context.Context) error {
	p.stop()
	select {
	case err := <-p.done:
		return err
	case <-time.After(testkit.Limit):
		return errors.New("the service does not stop")
	}
}

func shopService() Service {
	return Service{
		Migrations:    shopMigrations(),
		NewOrderEvent: func(id string, seq int) outbox.Event { return newOrder(id, seq).event() },
		Start: func(ctx context.Context, dir string) (Process, error) {
			nd, err := openShop(ctx, dir, node.Options{})
			if err != nil {
				return nil, err
			}
			ctx, stop := context.WithCancel(ctx)
			p := inProcessService{stop, make(chan error, 1)}
			go func() { p.done <- errors.Join(nd.Run(ctx), nd.Close()) }()
			return p, nil
		},
	}
}

// runBeside is `outlog run` in the process of the test.
func runBeside(ctx context.Context, dir string) (Process, error) {
	c, err := run.Read(filepath.Join(dir, run.FileName))
	if err != nil {
		return nil, err
	}
	r, err := run.Open(ctx, c, run.Options{From: "beginning", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(ctx)
	p, ready := inProcessService{stop, make(chan error, 1)}, make(chan struct{})
	go func() {
		p.done <- errors.Join(r.Run(ctx, func(string) error { close(ready); return nil }), r.Close())
	}()
	select {
	case <-ready:
		return p, nil
	case <-time.After(testkit.Limit):
		return nil, errors.Join(errors.New("the service does not become ready"), p.Stop(ctx))
	}
}

// TestEveryScenarioMeasures runs all but idle, which is long for a test, and those that have their own.
func TestEveryScenarioMeasures(t *testing.T) {
	testkit.OnlyWhole(t)
	names := slices.DeleteFunc(Scenarios(), func(name string) bool { return name == "idle" || name == "growth" || name == "operations" })
	b, err := New(Options{Dir: t.TempDir(), Size: tiny, Only: names, Service: shopService(), StartRun: runBeside})
	require.NoError(t, err)
	steps := 0
	report, err := b.Run(t.Context(), func() { steps++ })
	require.NoError(t, err)
	require.Equal(t, b.Steps(), steps, "the progress bar ends where it should")
	keys := map[string]bool{}
	for _, f := range report.Figures {
		require.False(t, keys[f.Key()], "%s twice", f.Key())
		keys[f.Key()] = true
		if f.Unit != "µs" && f.Unit != "events" && f.Unit != "failures" { // which may be too small to see
			require.Positive(t, f.Value, f.Key())
		}
		require.LessOrEqual(t, f.Low, f.Value)
		require.GreaterOrEqual(t, f.High, f.Value)
	}
	require.True(t, keys["append: outlog / group commit by hand"])
	require.True(t, keys["log of 400, random ids: relay / on a log of 300"])
	require.True(t, keys["latency at NORMAL: committed to both effects, p50"])
	require.True(t, keys["capture of 300 rows: busy file: committed to webhook"])
	require.True(t, keys["busy: a connection per commit, up to 50 a second"])
	require.Equal(t, runtime.GOOS == "linux", keys["quiet: written per event at one a second"])
	require.Positive(t, report.Machine.SyncMS)
}

func TestGrowthMeasures(t *testing.T) {
	testkit.OnlyWhole(t)
	if runtime.GOOS != "linux" {
		t.Skip("only Linux says what a process costs")
	}
	b, err := New(Options{Dir: t.TempDir(), Size: tiny, Only: []string{"growth"}, StartRun: runBeside})
	require.NoError(t, err)
	steps := 0
	report, err := b.Run(testkit.Limited(t), func() { steps++ })
	require.NoError(t, err)
	require.Equal(t, b.Steps(), steps)
	values := map[string]float64{}
	for _, f := range report.Figures {
		require.NotContains(t, values, f.Key())
		values[f.Key()] = f.Value
	}
	require.Greater(t, values["growth with targets: written by the application's own commit"], 4.0, "a page")
	require.Contains(t, values, "growth with targets: written per day of outage, with 2")
	require.Positive(t, values["growth with captured tables: written per event, with 2"])
	require.Positive(t, values["growth with files: restart: time to an event of every file, with 3 / with 2"])
}

func TestOperationsMeasure(t *testing.T) {
	size := Size{operationEvents: []int{100, 200}, operationRepeats: 2}
	b, err := New(Options{Dir: t.TempDir(), Size: size, Only: []string{"operations"}})
	require.NoError(t, err)

	steps := 0
	report, err := b.Run(testkit.Limited(t), func() { steps++ })
	require.NoError(t, err)

	require.Equal(t, b.Steps(), steps)
	values := map[string]float64{}
	for _, f := range report.Figures {
		require.NotContains(t, values, f.Name)
		values[f.Name] = f.Value
	}
	for _, op := range operations {
		if runtime.GOOS == "linux" { // Elsewhere a cost may be too small to see, or not be counted.
			require.Positive(t, values[op.name+", with 200 / "+op.baseline], op.name)
			require.Positive(t, values[op.name+", with 200 / with 100"], op.name)
		}
	}
}

// TestGrowthComparesLastWithFirstCount, unless the first is zero, because JSON has no infinity.
func TestGrowthComparesLastWithFirstCount(t *testing.T) {
	d := dimension{counts: []int{1, 10}, figures: [][]Figure{{singleFigure("a", "KB", 2), singleFigure("b", "ms", 0)}, {singleFigure("a", "KB", 6), singleFigure("b", "ms", 1)}}}
	require.Equal(t, []Figure{singleFigure("a, with 1", "KB", 2), singleFigure("a, with 10", "KB", 6), singleFigure("a, with 10 / with 1", ratioUnit, 3),
		singleFigure("b, with 1", "ms", 0), singleFigure("b, with 10", "ms", 1)}, d.compare())
}

// TestCaptureCountsRefusedTransactions checks that only a locked file counts as a failure.
func TestCaptureCountsRefusedTransactions(t *testing.T) {
	ctx, dir := testkit.Limited(t), t.TempDir()
	open := func(schema string) *sql.DB {
		app, err := openApplication(ctx, dir, "http://127.0.0.1:1", "", 0, schema)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, app.db.Close()) })
		return app.db
	}
	c := captureFixture{app: open(`CREATE TABLE visits (at NOT NULL)`)}
	const insert = `INSERT INTO visits VALUES (?)`
	lock, err := open(`SELECT 1`).BeginTx(ctx, nil)
	require.NoError(t, err)
	ok, err := c.commit(ctx, insert, 1)
	require.NoError(t, err)
	require.False(t, ok)
	require.NoError(t, lock.Rollback())
	ok, err = c.commit(ctx, insert, 1)
	require.NoError(t, err)
	require.True(t, ok)
	_, err = c.commit(ctx, insert, nil)
	require.ErrorContains(t, err, "NOT NULL")
	require.Equal(t, 1, c.failed)
}

func TestUnknownScenario(t *testing.T) {
	_, err := New(Options{Only: []string{"append", "fly"}})
	require.ErrorContains(t, err, `no scenario "fly"; there are append, relay`)
}

// TestRatioIsByRound: a machine that is slow for a whole round changes no ratio.
func TestRatioIsByRound(t *testing.T) {
	a, z := variant{name: "a", unit: "things/s"}, variant{name: "z", unit: "things/s"}
	second := func(n int) sample { return sample{n: n, elapsed: time.Second} }
	all := samples{"a": {second(100), second(10), second(60)}, "z": {second(200), second(20), second(100)}}
	require.Equal(t, Figure{Name: "a / z", Unit: "x", Value: 0.5, Low: 0.5, High: 0.6}, all.ratio(a, z))
	require.Equal(t, Figure{Name: "a", Unit: "things/s", Value: 60, Low: 10, High: 100}, all.rates(a))
}

func TestMedian(t *testing.T) {
	require.Equal(t, Figure{Value: 2, Low: 1, High: 3}, newFigure("", "", []float64{3, 1, 2}))
	require.Equal(t, Figure{Value: 2.5, Low: 1, High: 4}, newFigure("", "", []float64{4, 1}))
}

// TestFloors: a clear drop is found, and so is a floor that no figure has.
func TestFloors(t *testing.T) {
	file := filepath.Join(t.TempDir(), "floor.json")
	require.NoError(t, os.WriteFile(file, []byte(`{"relay: a / z": 0.5, "append: a / z": 0.6}`), 0o600))
	floors, err := ReadFloors(file)
	require.NoError(t, err)
	b := Bench{}
	b.addFigures("append", newFigure("a / z", ratioUnit, []float64{0.59}))
	b.addFigures("relay", newFigure("a / z", ratioUnit, []float64{0.5}))
	dropped, err := floors.Below(b.report)
	require.NoError(t, err)
	require.Len(t, dropped, 1)
	require.Equal(t, "append: a / z", dropped[0].Key())
	require.Equal(t, Floors{"append: a / z": 0.6}, floors.Subset(dropped))

	floors["relay: renamed"] = 0.1
	_, err = floors.Below(b.report)
	require.ErrorContains(t, err, "relay: renamed")
	require.NoError(t, os.WriteFile(file, []byte(`{}`), 0o600))
	_, err = ReadFloors(file)
	require.ErrorContains(t, err, "no floors")
}

// TestCommittedFloors: every floor is of a ratio that the smoke measures.
func TestCommittedFloors(t *testing.T) {
	floors, err := ReadFloors("floor.json")
	require.NoError(t, err)
	size := tiny
	size.scenarios = Smoke.scenarios
	b, err := New(Options{Dir: t.TempDir(), Size: size})
	require.NoError(t, err)
	report, err := b.Run(t.Context(), func() {})
	require.NoError(t, err)
	_, err = floors.Below(report)
	require.NoError(t, err)
	for _, f := range report.Figures {
		if _, ok := floors[f.Key()]; ok {
			require.Equal(t, ratioUnit, f.Unit, f.Key())
		}
	}
}
