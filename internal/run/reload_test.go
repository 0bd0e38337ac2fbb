package run

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/node"
	"outlog/store"
)

// TestRefusedReloadShows in the node's health until a reload succeeds, whichever step refuses
// it. `outlog check` refuses the same file.
func TestRefusedReloadShows(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	crm := "deliver:\n  crm: { webhook: " + r.url + " }\n"
	s := launch(t, a.config(crm))
	refusal := func() string {
		list := healthtest.Reasons(t, s.node)
		if i := slices.IndexFunc(list, func(r node.Reason) bool { return r.Symptom == health.SymptomReloadRefused }); i >= 0 {
			return list[i].Detail
		}
		return ""
	}
	a.emit("1", "OrderPlaced", "1")
	r.next(t, 1)

	_, err := s.Reload(t.Context(), func() (*Config, error) { return nil, errors.New("the environment has no CRM_URL") })
	require.Error(t, err)
	require.Contains(t, refusal(), "the environment has no CRM_URL")

	beyond := a.config(crm + "  audit: { pull: true, from: 5000 }\n")
	_, err = check.Config(t.Context(), beyond.Config)
	require.ErrorContains(t, err, "deliver.audit.from")
	require.ErrorContains(t, s.reloadTo(beyond), "deliver.audit.from")
	require.Contains(t, refusal(), "deliver.audit.from")
	a.emit("1", "OrderPaid", "2")
	require.Equal(t, []string{"2"}, r.next(t, 1))

	require.NoError(t, s.reloadTo(a.config(crm)))
	require.Empty(t, refusal())
}

// TestReloadWarnsOfEventsThatItLeavesOut, since a mistyped type or name is valid.
func TestReloadWarnsOfEventsThatItLeavesOut(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	crm := "deliver:\n  crm: { webhook: " + r.url + " }\n"
	s := launch(t, a.config(crm+"  mail: { pull: true }\n  sms: { pull: true }\n  idle: { pull: true, types: Other }\n"))
	a.emit("1", "OrderPlaced", "1")
	a.emit("2", "OrderPlaced", "2")
	a.emit("3", "OrderPaid", "3")
	r.next(t, 3)

	mistyped := a.config(crm + "  mail: { pull: true, types: [OrderPlacd, OrderPaid] }\n  sns: { pull: true }\n")
	result, err := s.Reload(t.Context(), func() (*Config, error) { return mistyped, nil })
	require.NoError(t, err)
	require.Len(t, result.Warnings, 3)
	require.Contains(t, result.Warnings[0], "mail sets aside 2 events")
	require.Contains(t, result.Warnings[1], "sms is no longer configured, and keeps 3 waiting events")
	require.Contains(t, result.Warnings[2], `"OrderPlacd" matches no recent event`)
}

// TestReloadIsRefusedIfItCannotStore its effects, and then changes no target.
func TestReloadIsRefusedIfItCannotStore(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	a := newApp(t)
	crm := "deliver:\n  crm: { pull: true }\n"
	s := launch(t, a.config(crm+"  mail: { pull: true }\n"))
	rename := func(from, to string) {
		require.NoError(t, s.node.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), "ALTER TABLE outlog_parked RENAME COLUMN "+from+" TO "+to)
			return err
		}))
	}
	require.NoError(t, s.node.WaitApplied(testkit.Limited(t), "crm", 0))
	require.NoError(t, s.node.WaitApplied(testkit.Limited(t), "mail", 0))
	rename("state", "hidden")
	for _, next := range []string{crm, crm + "  mail: { pull: true, types: OrderPaid }\n"} {
		require.Error(t, s.reloadTo(a.config(next)))
		require.True(t, s.targets.Has("mail"))
	}
	rename("hidden", "state")
	require.NoError(t, s.reloadTo(a.config(crm)))
}

// TestOnDeadSkip in the file lets the next event of the aggregate pass a dead one.
func TestOnDeadSkip(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	s := launch(t, a.config("deliver: { reports: { pull: true, attempts: 1, on_dead: skip } }\n"))
	a.emit("1", "OrderPlaced", "1")
	a.emit("1", "OrderPaid", "2")
	first := s.workerRequest("", "")
	s.workerRequest("/nack", first.receipts())
	second := s.workerRequest("", "")
	require.Len(t, second.Events, 1)
	s.workerRequest("/ack", second.receipts())
	require.NoError(t, s.node.WaitApplied(testkit.Limited(t), "reports", 2))
}
