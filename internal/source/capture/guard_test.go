package capture

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/source/captured"
)

func TestLimitsOfTheGuard(t *testing.T) {
	for _, c := range []struct {
		rows, gone int
		held       bool
	}{{99, 99, false}, {100, 100, true}, {150, 99, false}, {199, 100, true}, {200, 100, false}, {400, 201, true}} {
		r := newRig(t, people(c.rows))
		r.start()
		r.exec(`DELETE FROM t WHERE id <= ?`, c.gone)
		require.Equal(t, c.held, r.round().State == captured.Held, "%+v", c)
		require.Len(t, r.events(), map[bool]int{false: c.gone}[c.held], "%+v", c)
	}
}

func TestMassDeletionIsHeld(t *testing.T) {
	r := newRig(t, people(300))
	r.start()
	_, err := captured.Accept(t.Context(), r.db, "t", captured.All, "")
	require.ErrorIs(t, err, captured.ErrNotHeld, "consent cannot be given in advance")

	r.exec(`DELETE FROM t; INSERT INTO t VALUES (1, 'admin');` + fill(1000, 1400))
	require.Contains(t, r.round().Reason, "299 of its 300 rows are gone")
	require.Empty(t, r.events(), "new and changed rows wait too")
	require.Empty(t, r.scan(`DELETE FROM t;`+fill(1, 300)), "a table that is refilled needs no consent")
	require.Zero(t, r.stored().Deletions)

	r.exec(`DELETE FROM t WHERE id > 100`)
	require.Equal(t, captured.Held, r.round().State)
	r.stop()
	n, err := captured.Accept(t.Context(), r.db, "t", captured.All, "cleanup")
	require.NoError(t, err)
	require.EqualValues(t, 200, n)
	require.Len(t, r.start(), 200)

	r.exec(`DELETE FROM t`)
	require.Equal(t, captured.Held, r.round().State, "the consent is used up")
}

func TestConsentCoversOnlyWhatWasShown(t *testing.T) {
	r := newRig(t, people(1000))
	r.start()
	r.exec(`DELETE FROM t WHERE id > 400`)
	r.round()
	_, err := captured.Accept(t.Context(), r.db, "t", captured.All, "")
	require.NoError(t, err)
	r.exec(`DELETE FROM t WHERE id > 300`)
	require.Equal(t, captured.Held, r.round().State)
	require.Equal(t, []int64{700, 0}, []int64{r.stored().Deletions, r.stored().Accepted})

	_, err = captured.Accept(t.Context(), r.db, "t", 600, "")
	require.ErrorIs(t, err, captured.ErrMore, "the page had shown the earlier number")

	r.exec(fill(301, 400))
	r.round()
	_, err = captured.Accept(t.Context(), r.db, "t", captured.All, "")
	require.NoError(t, err)
	require.Empty(t, r.events())
	require.Len(t, r.scan(`DELETE FROM t WHERE id > 301`), 699, "a few more need no new consent")
}

func TestConsentOutlastsAnInterruption(t *testing.T) {
	r := newRig(t, people(1000))
	r.start()
	r.exec(`DELETE FROM t`)
	r.round()
	_, err := captured.Accept(t.Context(), r.db, "t", captured.All, "")
	require.NoError(t, err)
	r.failAppend(2)
	require.Equal(t, captured.Failing, r.round().State)
	require.Len(t, r.start(), 1000)
}

// TestTableEmptiedDuringAScan: by then the walk has seen enough rows to pass the guard.
func TestTableEmptiedDuringAScan(t *testing.T) {
	r := newRig(t, people(1000))
	r.start()
	r.atRead(35, `DELETE FROM t`)
	r.exec(`CREATE TABLE other (a)`)
	require.Equal(t, captured.Held, r.round().State)
	require.Empty(t, r.events())
	require.Empty(t, r.scan(fill(1, 1000)))
}

// TestManyChangesPassTheGuard changes more rows than can wait in memory.
func TestManyChangesPassTheGuard(t *testing.T) {
	r := newRig(t, people(600))
	r.start()
	got := r.changes(`UPDATE t SET name = upper(name)`)
	require.Len(t, got, 600)
	for i, e := range got {
		require.Equal(t, fmt.Sprint("updated ", i+1), e)
	}
}
