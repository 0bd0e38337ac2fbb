package node_test

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

func timerOptions(t *testing.T) node.Options {
	return node.Options{Dir: t.TempDir(), NoBroker: true, Synchronous: "NORMAL", Logger: slog.New(slog.DiscardHandler)}
}

func remindIn(t *testing.T, n *node.Node, delay time.Duration) {
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		event := outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: placed{1}, NotBefore: tx.Now().Add(delay)}
		_, err := n.Append(t.Context(), tx, event)
		return err
	}))
}

func TestHealthReportsOverdueTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := start(t, timerOptions(t), recorder("books", "Placed"))
		exec := func(statement string) {
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := tx.ExecContext(t.Context(), statement)
				return err
			}))
		}
		remindIn(t, n, time.Minute)
		remindIn(t, n, 3*time.Minute)
		time.Sleep(2 * time.Minute)
		require.Empty(t, n.Health(t.Context()), "one has fired, and one is pending")

		exec(`CREATE TRIGGER refuse BEFORE INSERT ON outbox BEGIN SELECT RAISE(ABORT, 'not today'); END`)
		time.Sleep(2 * time.Minute)
		reasons := n.Health(t.Context())
		require.Len(t, reasons, 1)
		require.Equal(t, health.SymptomTimersOverdue, reasons[0].Symptom)
		require.Contains(t, reasons[0].Detail, "not today")

		exec(`DROP TRIGGER refuse`)
		time.Sleep(5 * time.Minute)
		require.Empty(t, n.Health(t.Context()))
		require.Equal(t, []string{"1/1", "1/2"}, effects(t, n, "books"))
	})
}

func TestRouteTakesItsRemindersToANewConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		options := timerOptions(t)
		n, stop := start(t, options, recorder("shop", "Placed", "Paid"))
		remindIn(t, n, time.Minute)
		time.Sleep(time.Second)
		stop()

		books := recorder("books", "Placed")
		books.Start = consumer.Now
		n, _ = start(t, options, recorder("shop", "Paid"), books)
		time.Sleep(2 * time.Minute)

		require.Equal(t, []string{"1/1"}, effects(t, n, "books"))
		require.Empty(t, n.Health(t.Context()))
	})
}

func TestReminderWaitsForItsRemovedRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		options := timerOptions(t)
		n, stop := start(t, options, recorder("shop", "Placed", "Paid"))
		remindIn(t, n, time.Minute)
		time.Sleep(time.Second)
		stop()

		n, stop = start(t, options, recorder("shop", "Paid"))
		time.Sleep(2 * time.Minute)
		require.NotEmpty(t, n.Health(t.Context()))
		stop()

		n, _ = start(t, options, recorder("shop", "Placed", "Paid"))
		time.Sleep(time.Minute)
		require.Equal(t, []string{"1/1"}, effects(t, n, "shop"))
	})
}
