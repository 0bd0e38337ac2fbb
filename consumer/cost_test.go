package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

func TestWaitAppliedDoesNotWaitForTheNextCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		opts := baseOptions("c")
		opts.Routes = []consumer.Route{doRoute(succeed)}
		c, _ := f.run(nil, opts)
		require.NoError(t, f.waitApplied(c, f.appendPlaced("first")))

		start := time.Now()
		for _, id := range numberedIDs("a", 10) {
			require.NoError(t, f.waitApplied(c, f.appendPlaced(id)))
		}

		require.Less(t, time.Since(start), 20*time.Millisecond, "the interval of one periodic checkpoint")
	})
}

func TestConsumersOfOtherTypesShareACommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		for _, name := range numberedIDs("c", 10) {
			f.run(nil, recordingOptions(name))
		}
		synctest.Wait()

		position := f.appendCancelled("a")
		synctest.Wait()
		require.Equal(t, 10, f.count(`outlog_consumers WHERE position = 0`), "all wait for the shared transaction")

		commitsBefore := f.db.Stats().Commits.Count
		time.Sleep(5 * time.Millisecond)
		synctest.Wait()
		require.Equal(t, position, f.queryInt(`SELECT min(position) FROM outlog_consumers`))
		require.EqualValues(t, 1, f.db.Stats().Commits.Count-commitsBefore)

		f.appendCancelled("b")
		synctest.Wait()
		f.appendPlaced("c")
		synctest.Wait()
		require.Equal(t, 10, f.count(`effects`), "an event with a route ends the wait")
	})
}

func TestFailuresDoNotRereadTheBacklog(t *testing.T) {
	testkit.OnlyInCI(t)
	const events, payloadBytes = 600, 20_000
	f := newFixture(t)
	var backlog []outbox.Event
	for _, id := range numberedIDs("a", events) {
		event := orderEvent(id, "Placed")
		event.Data = strings.Repeat("x", payloadBytes)
		backlog = append(backlog, event)
	}
	f.appendEvents(backlog...)
	opts := baseOptions("c")
	opts.Routes = []consumer.Route{applyRoute(func(e placedEvent) error {
		if e.Position%10 == 5 {
			return consumer.Permanent(errors.New("no such card"))
		}
		return nil
	})}

	bytes := testkit.BytesRead(t, func() {
		c, _ := f.run(nil, opts)
		require.NoError(t, f.waitApplied(c, events))
	})

	require.Less(t, bytes, 6*events*payloadBytes)
}

func TestEventsFromAfterACrashShareTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const followUps = 200
		f := newFixture(t)
		transactions := map[*store.Tx]bool{}
		opts := applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
			transactions[tx] = true
			for i := 0; e.AggregateID == "first" && i < followUps; i++ {
				if _, err := f.log.Append(ctx, tx, orderEvent(fmt.Sprint(i), "Placed")); err != nil {
					return err
				}
			}
			return nil
		})
		_, stop := f.run(nil, opts)
		synctest.Wait()
		stop()
		f.exec(`UPDATE outlog_consumers SET running = 1`) // as after a kill
		f.appendPlaced("first")

		_, stop = f.run(nil, opts)
		f.waitForCount(1+followUps, `outlog_inbox`)
		stop()

		require.Less(t, len(transactions), 5)
	})
}
