package run

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/deliver/document"
	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/store"
)

// typesFixture has the targets crm and books, whose types change.
type typesFixture struct {
	*app
	crm, books *receiver
}

func newTypesFixture(t *testing.T) *typesFixture {
	return &typesFixture{app: newApp(t), crm: newReceiver(t), books: newReceiver(t)}
}

func (f *typesFixture) withTypes(crm, books string) *Config {
	return f.config("deliver:\n" +
		"  crm: { webhook: " + f.crm.url + ", types: [" + crm + "], backoff: 1h }\n" +
		"  books: { webhook: " + f.books.url + ", types: [" + books + "] }\n")
}

// deadTypes returns the type of each dead event of a target.
func (s *runningService) deadTypes(target string) []string {
	types, err := store.All(s.t.Context(), s.reader, scanText, `
		SELECT type FROM outlog_parked JOIN outbox USING (position) WHERE consumer = ? AND state = 'dead' ORDER BY position`, target)
	require.NoError(s.t, err)
	return types
}

func (s *runningService) awaitDeadTypes(target string, want ...string) {
	s.t.Helper()
	require.Eventually(s.t, func() bool { return slices.Equal(s.deadTypes(target), want) }, testkit.Limit, 10*time.Millisecond)
}

func TestRemovedType(t *testing.T) {
	t.Parallel()

	t.Run("keeps its backlog until it returns", func(t *testing.T) {
		f := newTypesFixture(t)
		f.crm.answer(func(document.Event) int { return 500 })
		f.emit("1", "Invoice", "1")
		f.emit("1", "Invoice", "2")
		once(t, f.withTypes("Placed, Invoice", "Other"))
		f.crm.answer(nil)
		f.emit("1", "Placed", "3")

		s := launch(t, f.withTypes("Placed, Invoise", "Other"))

		require.Equal(t, []string{"3"}, f.crm.next(t, 1), "the backlog blocks nothing")
		reason := s.awaitSymptom(health.SymptomTypeUnrouted)
		require.Equal(t, "crm sets aside 2 events of type Invoice, which it no longer takes", reason.Detail)
		require.Contains(t, reason.Advice, "outlog discard --target crm --fingerprint")
		require.Equal(t, health.Degraded, health.WorstLevel(healthtest.Reasons(t, s.node)))
		require.Equal(t, 3, f.rows())

		require.NoError(t, s.reloadTo(f.withTypes("Placed, Invoice", "Other")))

		s.awaitDeadTypes("crm", "Invoice", "Invoice") // The third event has overtaken them.
		require.Contains(t, fmt.Sprint(healthtest.Reasons(t, s.node)), "a newer event of its aggregate")
	})

	t.Run("makes dead letters of the gap", func(t *testing.T) {
		f := newTypesFixture(t)
		once(t, f.withTypes("Placed, Invoice", "Invoice"))
		once(t, f.withTypes("Placed", "Invoice")) // A row that is imported before this would count as backlog.
		f.emit("1", "Invoice", "1")
		once(t, f.withTypes("Placed", "Invoice"))

		s := launch(t, f.withTypes("Placed, Invoice", "Invoice"))

		s.awaitDeadTypes("crm", "Invoice")
	})

	t.Run("holds the events of the gap that it has not reached", func(t *testing.T) {
		f := newTypesFixture(t)
		once(t, f.withTypes("Placed, Invoice", "Other"))
		once(t, f.withTypes("Placed", "Other"))
		f.emit("1", "Invoice", "1")
		f.emit("1", "Placed", "2")
		once(t, f.config("")) // It imports the events while crm does not run.

		s := launch(t, f.withTypes("Placed, Invoice", "Other"))

		require.Equal(t, []string{"2"}, f.crm.next(t, 1))
		s.awaitDeadTypes("crm", "Invoice")
	})
}

func TestAddedType(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()

	t.Run("keeps the events that no target took, for each target", func(t *testing.T) {
		f := newTypesFixture(t)
		f.emit("1", "SignedUp", "0")
		f.emit("2", "SignedUp", "1")
		f.emit("1", "Invoice", "2")
		once(t, f.withTypes("Placed", "Invoice"))

		s := launch(t, f.withTypes("'*'", "Invoice, SignedUp"))

		s.awaitDeadTypes("crm", "SignedUp", "SignedUp")
		s.awaitDeadTypes("books", "SignedUp", "SignedUp")
		f.emit("1", "Placed", "3")
		f.emit("1", "Placed", "4")
		require.Equal(t, []string{"3", "4"}, f.crm.next(t, 2), "they block nothing")

		retried, err := admin.Redrive(t.Context(), s.node.Store(), admin.Selector{Consumer: "crm", States: admin.Dead}, "")
		require.NoError(t, err)
		require.Equal(t, 1, retried, "the other is overtaken")
		require.Equal(t, []string{"1"}, f.crm.next(t, 1))
	})

	for name, formerType := range map[string]string{"an added type": "Placed", "a corrected typo": "Remnid"} {
		t.Run("keeps the reminders that became due before "+name, func(t *testing.T) {
			f := newTypesFixture(t)
			f.emitWith("due", "Remind", "1", notBefore(time.Now().Add(-time.Minute)))
			f.emitWith("pending", "Remind", "2", notBefore(time.Now().Add(time.Hour)))
			f.emitWith("cancelled", "Remind", "3", notBefore(time.Now().Add(-time.Minute)))
			f.emitWith("cancelled", "Paid", "4", supersedesAt(time.Now().Add(-time.Hour)))
			once(t, f.withTypes(formerType, "Invoice"))

			s := launch(t, f.withTypes("Remind", "Invoice"))

			s.awaitDeadTypes("crm", "Remind")
			retried, err := admin.Redrive(t.Context(), s.node.Store(), admin.Selector{Consumer: "crm", States: admin.Dead}, "")
			require.NoError(t, err)
			require.Equal(t, 1, retried)
			require.Equal(t, []string{"1"}, f.crm.next(t, 1))
		})

		t.Run("sends an old reminder that is due after "+name, func(t *testing.T) {
			f := newTypesFixture(t)
			f.emitWith("due", "Remind", "1", notBefore(time.Now().Add(-time.Minute)))
			lastMonth := f.withTypes(formerType, "Invoice")
			lastMonth.Options.Now = func() time.Time { return time.Now().AddDate(0, -1, 0) }
			once(t, lastMonth)

			launch(t, f.withTypes("Remind", "Invoice"))

			require.Equal(t, []string{"1"}, f.crm.next(t, 1))
		})
	}

	t.Run("leaves out the events of a corrected typo that another target took", func(t *testing.T) {
		f := newTypesFixture(t)
		f.emit("1", "Invoice", "1")
		f.emitWith("2", "Invoice", "2", notBefore(time.Now().Add(-time.Minute)))
		once(t, f.withTypes("Invioce", "'*'"))

		s := launch(t, f.withTypes("Invoice", "'*'"))
		f.emit("1", "Invoice", "3")

		require.Equal(t, []string{"3"}, f.crm.next(t, 1))
		require.Contains(t, s.logged.String(), "crm leaves out 2 earlier events of type Invoice")
	})

	t.Run("advises no reset for a cancelled reminder", func(t *testing.T) {
		f := newTypesFixture(t)
		f.emitWith("cancelled", "Remind", "1", notBefore(time.Now().Add(time.Hour)))
		f.emitWith("cancelled", "Placed", "2", supersedesAt(time.Now().Add(-time.Hour)))
		once(t, f.withTypes("Placed", "Invoice"))
		s := launch(t, f.withTypes("Placed", "Invoice"))

		result, err := s.Reload(t.Context(), func() (*Config, error) { return f.withTypes("Placed, Remind", "Invoice"), nil })

		require.NoError(t, err)
		require.Empty(t, result.Warnings)
		s.stop()
		require.NotContains(t, s.logged.String(), "left out")
	})

	t.Run("begins now if it replaces another type that never occurred", func(t *testing.T) {
		f := newTypesFixture(t)
		f.emit("1", "Invoice", "1")
		once(t, f.withTypes("Refund", "'*'"))

		s := launch(t, f.withTypes("Invoice", "'*'"))
		f.emit("1", "Invoice", "2")

		require.Equal(t, []string{"2"}, f.crm.next(t, 1))
		require.Empty(t, s.deadTypes("crm"))
	})

	t.Run("asks at any age if no target took them", func(t *testing.T) {
		f := newTypesFixture(t)
		f.emit("1", "Viewed", "1")
		lastMonth := f.withTypes("Placed", "Invoice")
		lastMonth.Options.Now = func() time.Time { return time.Now().AddDate(0, -1, 0) }
		once(t, lastMonth)
		f.emit("1", "Viewed", "2")
		once(t, f.withTypes("Placed", "Invoice"))

		s := launch(t, f.withTypes("Placed, Viewed", "Invoice"))
		f.emit("1", "Viewed", "3")

		require.Equal(t, []string{"3"}, f.crm.next(t, 1))
		s.awaitDeadTypes("crm", "Viewed", "Viewed")
	})
}
