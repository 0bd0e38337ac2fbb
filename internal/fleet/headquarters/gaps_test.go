package headquarters

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/internal/engine/health"
	"outlog/internal/fleet"
)

// TestBacklogOfAnOlderSite names only its first and its last event. The others are counted.
func TestBacklogOfAnOlderSite(t *testing.T) {
	event := func(n int64) fleet.Event { return sold(n, ulid.MustNew(uint64(n), nil).String()) }
	for missing, back := range [][]int64{{1, 2, 3, 4, 5, 6}, {2, 3, 4, 5}, {1, 3, 5, 6, 7}, {1, 5}} {
		ask, h := asked(t)
		send := func(name string, q fleet.Question) {
			q.Name, q.LogID = name, name
			data, err := q.Encode()
			require.NoError(t, err)
			require.Empty(t, ask(t, "shop", data).Error)
		}
		send("old", fleet.Question{Do: fleet.Begin, Seq: 1, Head: 5, Waits: 1, Report: &fleet.Report{Unsent: event(1).ID + " " + event(5).ID}})
		send("new", fleet.Question{Do: fleet.Begin, Seq: 1, Report: &fleet.Report{}})
		for i, n := range back {
			send("new", fleet.Question{Do: fleet.Take, Seq: uint64(i), Items: []fleet.Event{event(n)}, Report: &fleet.Report{}})
		}
		sites, err := Sites(t.Context(), h.db.Reader(), "shop", h.db.Now())
		require.NoError(t, err)
		require.EqualValues(t, missing, sites[0].MissingEvents, back)
	}
}

// TestOneWayDown: headquarters is ready until all ways to it are down.
func TestOneWayDown(t *testing.T) {
	_, h := asked(t)
	h.links = append(h.links, &link{name: "the hub", line: h.links[0].line})
	for i, want := range []health.Level{health.Degraded, health.Critical} {
		synctest.Test(t, func(*testing.T) { h.links[i].down.Fail(errors.New("refused")) }) // in the year 2000
		reasons := h.Reasons(t.Context())
		require.Len(t, reasons, 1)
		require.Equal(t, want, reasons[0].Level())
		require.Greater(t, time.Since(*reasons[0].Since), health.Patience)
	}
}
