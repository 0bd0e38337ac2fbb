package main

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

// projectionFixture is a projection on a test node, whose cleanup compares the models with the sales.
type projectionFixture struct {
	*Projection // on the node that is open now
	t           *testing.T
	testNode    *outlogtest.Node
	versions    []Version    // registered whenever the node is opened
	beforeRun   func() error // called after that, before the node runs
}

func newFixture(t *testing.T, versions ...Version) *projectionFixture {
	f := &projectionFixture{t: t, versions: versions, beforeRun: func() error { return nil }}
	setup := func(n *node.Node) error {
		f.Projection = &Projection{Node: n}
		if err := f.Handle(f.versions...); err != nil {
			return err
		}
		return f.beforeRun()
	}
	options := node.Options{Migrations: []store.Migrations{migrations()}}
	f.testNode = outlogtest.New(t, outlogtest.With(options), outlogtest.Setup(setup))
	return f
}

// reopen opens the node again, with other versions.
func (f *projectionFixture) reopen(versions ...Version) {
	f.versions = versions
	f.testNode.Reopen(f.t.Context())
}

// sell makes that many sales.
func (f *projectionFixture) sell(count int) (last int64) {
	last, err := f.Sell(f.t.Context(), randomSales(count)...)
	require.NoError(f.t, err)
	return last
}

// drainAndVerify waits for the consumers, requires that readers see the totals of the sales, and returns them.
func (f *projectionFixture) drainAndVerify() modelTotals {
	f.testNode.Drain(f.t.Context())
	require.Empty(f.t, f.failedChecks())

	totals, err := f.readModel(f.t.Context())
	require.NoError(f.t, err)
	var want modelTotals
	const selectTotals = `SELECT count(*), sum(cents) FROM sales`
	require.NoError(f.t, f.Store().Reader().QueryRowContext(f.t.Context(), selectTotals).Scan(&want.sales, &want.cents))
	require.Equal(f.t, want, totals)
	return totals
}

// failedChecks returns the names of the checks that fail.
func (f *projectionFixture) failedChecks() (names []string) {
	results, err := f.Store().Verify(f.t.Context())
	require.NoError(f.t, err)
	for _, result := range results {
		if !result.OK {
			names = append(names, result.Name)
		}
	}
	return names
}

func (f *projectionFixture) exec(query string) {
	require.NoError(f.t, f.Update(f.t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(f.t.Context(), query)
		return err
	}))
}

// TestResetWhileSalesContinue: a reset repairs a wrong model, including the sales made meanwhile.
func TestResetWhileSalesContinue(t *testing.T) {
	t.Parallel()
	f := newFixture(t, Versions[0])
	f.sell(150)
	f.drainAndVerify()

	for _, damage := range []string{
		`UPDATE sales_by_day_1 SET cents = cents + 1 WHERE customer_id = (SELECT min(customer_id) FROM sales)`,
		`DELETE FROM sales_by_day_1 WHERE customer_id = (SELECT max(customer_id) FROM sales)`,
		`INSERT INTO sales_by_day_1 VALUES ('2000-01-01', 'nobody', 1, 1)`,
	} {
		f.exec(damage)
		require.Equal(t, []string{"sales-by-day-1 matches the sales"}, f.failedChecks(), damage)

		sold, err := sellDuring(t.Context(), f.Projection, func() error {
			return f.resetAndReplay(t.Context(), Versions[0])
		})
		require.NoError(t, err)
		require.Positive(t, sold)
		require.Empty(t, f.failedChecks(), "during the replay")
		f.drainAndVerify()
	}
}

// TestReadersNeverSeeHalfAModel: the second version is built while sales continue
// and readers read, and takes over with all that they have seen.
func TestReadersNeverSeeHalfAModel(t *testing.T) {
	t.Parallel()
	f := newFixture(t, Versions[0])
	for range 3 {
		f.sell(150)
	}
	f.drainAndVerify()

	f.reopen(Versions...)
	reads, err := readDuring(t.Context(), f.Projection, func() error {
		_, err := sellDuring(t.Context(), f.Projection, func() error {
			return f.SwitchWhenReady(t.Context(), Versions[0], Versions[1])
		})
		return err
	})
	require.NoError(t, err)
	require.Positive(t, reads)

	before := f.drainAndVerify()
	var largest, wantLargest int64
	const query = `SELECT max(largest_cents), (SELECT max(cents) FROM sales) FROM sales_by_day`
	require.NoError(t, f.Store().Reader().QueryRowContext(t.Context(), query).Scan(&largest, &wantLargest))
	require.Equal(t, wantLargest, largest, "only the second version has this column")

	f.reopen(Versions[1]) // without the old version
	f.exec(`DROP TABLE sales_by_day_1`)
	f.sell(1)
	require.Equal(t, before.sales+1, f.drainAndVerify().sales)
}

// TestSwitchRefusesLaggingVersion: a version that lacks a sale which readers may
// have seen does not take over.
func TestSwitchRefusesLaggingVersion(t *testing.T) {
	t.Parallel()
	broken := Versions[1]
	broken.upsertSQL = `INSERT INTO sales_by_day_3 VALUES (?1, ?2, ?3)`
	f := newFixture(t, Versions[0])
	ctx := t.Context()
	last := f.sell(1)
	f.drainAndVerify()
	require.ErrorIs(t, f.Switch(ctx, Versions[0], Versions[1]), ErrBehind, "it has never run")

	f.reopen(Versions[0], broken)
	require.ErrorIs(t, f.WaitApplied(ctx, broken.Name, last), consumer.ErrParked)
	require.ErrorIs(t, f.Switch(ctx, Versions[0], broken), ErrBehind, "its cursor is there, and its sale is parked")
	require.ErrorIs(t, f.SwitchWhenReady(ctx, Versions[0], broken), consumer.ErrParked)
	totals, err := f.readModel(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 1, totals.sales)

	f.reopen(Versions...) // fixed
	f.drainAndVerify()
	require.NoError(t, f.Switch(ctx, Versions[0], Versions[1]))
	f.drainAndVerify()
}

// TestPausedVersionAppliesNothing: sales do not reach it, and none is lost by that.
func TestPausedVersionAppliesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, Versions...)
		f.sell(1)
		f.drainAndVerify()

		f.pausedVersion.Store(&Versions[0].Name)
		require.NoError(t, f.WaitApplied(t.Context(), Versions[1].Name, f.sell(10)))
		time.Sleep(5 * time.Second) // of the bubble
		for table, want := range map[string]int64{"sales_by_day_1": 1, "sales_by_day_2": 11} {
			var sales int64
			require.NoError(t, f.Store().Reader().QueryRowContext(t.Context(), `SELECT sum(sales) FROM `+table).Scan(&sales))
			require.Equal(t, want, sales, table)
		}

		f.pausedVersion.Store(nil)
		require.NoError(t, f.WaitApplied(t.Context(), Versions[0].Name, f.sell(1)))
		f.drainAndVerify()
	})
}

// TestCrashInReplay: a reset that the process does not survive is done by the
// next one, and a replay continues where it was.
func TestCrashInReplay(t *testing.T) {
	t.Parallel()
	for _, point := range []outlogtest.Point{"consumer.after-clear", outlogtest.AfterHandler, outlogtest.AfterApply} {
		t.Run(string(point), func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, Versions...)
			f.sell(100)
			before := f.drainAndVerify()

			doNothing := f.beforeRun
			f.beforeRun = func() error { // before the node runs: its consumers have nothing else to do
				f.testNode.CrashAt(point, 1)
				return f.Update(t.Context(), func(tx *store.Tx) error {
					_, err := consumer.RequestReset(t.Context(), tx, Versions[0].Name,
						consumer.ResetRequest{To: "beginning"}, tx.Now())
					return err
				})
			}
			f.reopen(Versions...)

			f.beforeRun = doNothing
			f.reopen(Versions...) // after the crash
			require.Equal(t, before, f.drainAndVerify())
		})
	}
}

// TestProgram runs what `go run ./examples/projection` runs.
func TestProgram(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	require.NoError(t, demo{sales: 200, out: io.MultiWriter(&out, t.Output())}.run(t.Context()))
	// The demo verifies the model after the first build, the replay and the switch.
	require.Equal(t, 3, strings.Count(out.String(), "which matches the sales"))
}

func TestModelHasBothVersionsOfSold(t *testing.T) {
	f := newFixture(t, Versions[0])
	sale := Sold{CustomerID: "c1", Cents: 1999, At: time.Now()}

	_, err := f.sellWith(t.Context(), eventOfFirstRelease, []Sold{sale})
	require.NoError(t, err)
	_, err = f.Sell(t.Context(), sale)
	require.NoError(t, err)

	require.Equal(t, modelTotals{sales: 2, cents: 3998}, f.drainAndVerify())
}
