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

// rig is a projection on a node of the test's own, whose end compares the models
// with the sales.
type rig struct {
	*Projection // on the node that is open now
	t           *testing.T
	kit         *outlogtest.Node
	versions    []Version    // that the node has when it is opened again
	begin       func() error // what is done before it runs then
}

func newRig(t *testing.T, versions ...Version) *rig {
	r := &rig{t: t, versions: versions, begin: func() error { return nil }}
	r.kit = outlogtest.New(t, outlogtest.With(node.Options{Migrations: []store.Migrations{migrations()}}), outlogtest.Setup(func(n *node.Node) error {
		r.Projection = &Projection{Node: n}
		if err := r.Handle(r.versions...); err != nil {
			return err
		}
		return r.begin()
	}))
	return r
}

// reopen opens the node again, with other versions.
func (r *rig) reopen(versions ...Version) {
	r.versions = versions
	r.kit.Reopen(r.t.Context())
}

// sell makes that many sales.
func (r *rig) sell(count int) (last int64) {
	last, err := r.Sell(r.t.Context(), randomSales(count)...)
	require.NoError(r.t, err)
	return last
}

// settled waits until nothing moves and says what readers see, which must be
// what the sales give.
func (r *rig) settled() modelTotals {
	r.kit.Drain(r.t.Context())
	require.Empty(r.t, r.faults())
	s, err := r.readModel(r.t.Context())
	require.NoError(r.t, err)
	var want modelTotals
	require.NoError(r.t, r.Store().Reader().QueryRowContext(r.t.Context(), `SELECT count(*), sum(cents) FROM sales`).Scan(&want.sales, &want.cents))
	require.Equal(r.t, want, s)
	return s
}

// faults are the names of the checks that see one.
func (r *rig) faults() (names []string) {
	results, err := r.Store().Verify(r.t.Context())
	require.NoError(r.t, err)
	for _, result := range results {
		if !result.OK {
			names = append(names, result.Name)
		}
	}
	return names
}

func (r *rig) exec(query string) {
	require.NoError(r.t, r.Update(r.t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(r.t.Context(), query)
		return err
	}))
}

// TestResetWhileSalesGoOn: a reset repairs a wrong model, including the sales made meanwhile.
func TestResetWhileSalesGoOn(t *testing.T) {
	t.Parallel()
	r := newRig(t, Versions[0])
	r.sell(150)
	r.settled()
	for _, query := range []string{
		`UPDATE sales_by_day_1 SET cents = cents + 1 WHERE customer_id = (SELECT min(customer_id) FROM sales)`,
		`DELETE FROM sales_by_day_1 WHERE customer_id = (SELECT max(customer_id) FROM sales)`,
		`INSERT INTO sales_by_day_1 VALUES ('2000-01-01', 'nobody', 1, 1)`,
	} {
		r.exec(query)
		require.Equal(t, []string{"sales-by-day-1 matches the sales"}, r.faults(), query)
		sold, err := sellDuring(t.Context(), r.Projection, func() error { return r.resetAndReplay(t.Context(), Versions[0]) })
		require.NoError(t, err)
		require.Positive(t, sold)
		require.Empty(t, r.faults(), "in the middle of it")
		r.settled()
	}
}

// TestReadersNeverSeeHalfAModel: the second version is built while sales go on
// and readers read, and takes over with all that they have seen.
func TestReadersNeverSeeHalfAModel(t *testing.T) {
	t.Parallel()
	r := newRig(t, Versions[0])
	for range 3 {
		r.sell(150)
	}
	r.settled()
	r.reopen(Versions...)
	reads, err := readDuring(t.Context(), r.Projection, func() error {
		_, err := sellDuring(t.Context(), r.Projection, func() error { return r.SwitchWhenReady(t.Context(), Versions[0], Versions[1]) })
		return err
	})
	require.NoError(t, err)
	require.Positive(t, reads)
	before := r.settled()
	var largest, of int64 // only the second version has it
	require.NoError(t, r.Store().Reader().QueryRowContext(t.Context(), `SELECT max(largest_cents), (SELECT max(cents) FROM sales) FROM sales_by_day`).Scan(&largest, &of))
	require.Equal(t, of, largest)

	r.reopen(Versions[1]) // the old one goes
	r.exec(`DROP TABLE sales_by_day_1`)
	r.sell(1)
	require.Equal(t, before.sales+1, r.settled().sales)
}

// TestSwitchRefusesLaggingVersion: a version that lacks a sale which readers may
// have seen does not take over.
func TestSwitchRefusesLaggingVersion(t *testing.T) {
	t.Parallel()
	broken := Versions[1]
	broken.upsertSQL = `INSERT INTO sales_by_day_3 VALUES (?1, ?2, ?3)`
	r, ctx := newRig(t, Versions[0]), t.Context()
	last := r.sell(1)
	r.settled()
	require.ErrorIs(t, r.Switch(ctx, Versions[0], Versions[1]), ErrBehind, "it has never run")

	r.reopen(Versions[0], broken)
	require.ErrorIs(t, r.WaitApplied(ctx, broken.Name, last), consumer.ErrParked)
	require.ErrorIs(t, r.Switch(ctx, Versions[0], broken), ErrBehind, "its cursor is there, and its sale is parked")
	require.ErrorIs(t, r.SwitchWhenReady(ctx, Versions[0], broken), consumer.ErrParked)
	s, err := r.readModel(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 1, s.sales)

	r.reopen(Versions...) // fixed
	r.settled()
	require.NoError(t, r.Switch(ctx, Versions[0], Versions[1]))
	r.settled()
}

// TestPausedVersionAppliesNothing: sales do not reach it, and none is lost by that.
func TestPausedVersionAppliesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, Versions...)
		r.sell(1)
		r.settled()
		r.pausedVersion.Store(&Versions[0].Name)
		require.NoError(t, r.WaitApplied(t.Context(), Versions[1].Name, r.sell(10)))
		time.Sleep(5 * time.Second) // of the bubble
		for table, want := range map[string]int64{"sales_by_day_1": 1, "sales_by_day_2": 11} {
			var sales int64
			require.NoError(t, r.Store().Reader().QueryRowContext(t.Context(), `SELECT sum(sales) FROM `+table).Scan(&sales))
			require.Equal(t, want, sales, table)
		}
		r.pausedVersion.Store(nil)
		require.NoError(t, r.WaitApplied(t.Context(), Versions[0].Name, r.sell(1)))
		r.settled()
	})
}

// TestCrashInReplay: a reset that the process does not survive is done by the
// next one, and a replay goes on where it was.
func TestCrashInReplay(t *testing.T) {
	t.Parallel()
	for _, point := range []outlogtest.Point{"consumer.after-clear", outlogtest.AfterHandler, outlogtest.AfterApply} {
		t.Run(string(point), func(t *testing.T) {
			t.Parallel()
			r := newRig(t, Versions...)
			r.sell(100)
			before := r.settled()
			begin := r.begin
			r.begin = func() error { // before the node runs: its consumers have nothing else to do
				r.kit.CrashAt(point, 1)
				return r.Update(t.Context(), func(tx *store.Tx) error {
					_, err := consumer.RequestReset(t.Context(), tx, Versions[0].Name, consumer.ResetRequest{To: "beginning"}, tx.Now())
					return err
				})
			}
			r.reopen(Versions...)
			r.begin = begin
			r.reopen(Versions...) // after the crash
			require.Equal(t, before, r.settled())
		})
	}
}

// TestProgram runs what `go run ./examples/projection` runs.
func TestProgram(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	require.NoError(t, demo{sales: 200, out: io.MultiWriter(&out, t.Output())}.run(t.Context()))
	require.Equal(t, 3, strings.Count(out.String(), "which matches the sales"))
}
