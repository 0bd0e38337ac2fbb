package consumer_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestFailuresAreRecorded: what happened is in outlog_attempts, once
// per attempt, with the stack of the handler.
func TestFailuresAreRecorded(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("panic", "goexit", "error")
	opts := applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		return handlerFailures[e.AggregateID]()
	})
	opts.MaxAttempts = 2

	c, stop := f.run(unavailableSource{}, opts)
	// A fingerprint is six bytes of a hash, in hexadecimal.
	f.waitForCount(3, `outlog_parked WHERE state = 'dead' AND failed_at > 0 AND length(fingerprint) = 12`)
	stop()

	const attempts = 3 * 2 // three events fail twice each
	require.Equal(t, int64(attempts), c.Status().Failed)
	require.Zero(t, c.Status().Engine.Latency.Count, "nothing was applied")
	require.GreaterOrEqual(t, c.Status().Engine.Handlers.Count, uint64(attempts))
	f.waitForValue("2 2 2",
		`SELECT group_concat(n, ' ') FROM (SELECT count(*) AS n FROM outlog_attempts WHERE outcome = 'failed' GROUP BY event_id)`)
	f.waitForCount(4, `outlog_attempts
		WHERE stack LIKE '%failure_test.go%' AND (error LIKE '%with an error value%' OR error LIKE '%Goexit%')`)
	f.waitForCount(0, `outlog_inbox`)
}

// TestDeferredForeignKeyBlamesItsEvent: a violation that shows only at the
// commit is the event's failure, not the batch's.
func TestDeferredForeignKeyBlamesItsEvent(t *testing.T) {
	f := newFixture(t)
	f.exec(`CREATE TABLE parent (id TEXT PRIMARY KEY) STRICT`)
	f.exec(`CREATE TABLE child (id TEXT REFERENCES parent DEFERRABLE INITIALLY DEFERRED) STRICT`)
	f.appendPlaced("good", "bad", "fair")
	c, _ := f.run(unavailableSource{}, applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		if e.AggregateID == "bad" {
			_, err := tx.ExecContext(ctx, `INSERT INTO child VALUES ('orphan')`)
			return err
		}
		return recordEffect(ctx, tx, "c", e)
	}))

	require.NoError(t, f.waitApplied(c, 3))
	require.Equal(t, "good1 fair1", f.effects("c"))
	f.waitForCount(1, `outlog_parked WHERE position = 2 AND last_error LIKE '%foreign key%'`)
}

// nilError is an error whose methods panic.
type nilError struct{ text string }

func (n *nilError) Error() string { return n.text }

func TestErrorsThatPanicAreFailures(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("bad", "good")
	c, _ := f.run(unavailableSource{}, applyOptions("c", recordThen("c", func(e placedEvent) error {
		if e.AggregateID == "bad" {
			return (*nilError)(nil)
		}
		return nil
	})))

	require.NoError(t, f.waitApplied(c, 2))
	f.waitForCount(1, `outlog_parked WHERE position = 1 AND attempts > 0`)
}

// TestWaitAppliedGivesUpOnlyAfterAFailure: it waits for an event whose turn has not
// come, and gives up on one that failed or is blocked by one that did.
func TestWaitAppliedGivesUpOnlyAfterAFailure(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "a")
	entered, release := make(chan struct{}, 2), make(chan struct{})
	opts := recordingOptions("c")
	opts.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e placedEvent) error {
		entered <- struct{}{}
		<-release
		if e.AggregateVersion == 2 {
			return consumer.Permanent(errors.New("no"))
		}
		return nil
	})}
	c, _ := f.run(unavailableSource{}, opts)
	testkit.Receive(t, entered)

	waitBriefly := func(position int64) error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		return c.WaitApplied(ctx, position)
	}
	require.ErrorIs(t, waitBriefly(1), context.DeadlineExceeded)
	require.ErrorIs(t, waitBriefly(2), context.DeadlineExceeded, "it waits for an event that is running")

	close(release)
	require.NoError(t, f.waitApplied(c, 1))
	require.ErrorIs(t, f.waitApplied(c, 2), consumer.ErrParked)

	f.appendPlaced("a")
	require.Eventually(t, func() bool {
		return errors.Is(f.waitApplied(c, 3), consumer.ErrParked)
	}, testkit.Limit, time.Millisecond)
}

// TestHandlerThatBreaksTheTransaction kills the whole transaction from inside,
// openly and hiding it; its event is parked, the others are applied.
func TestHandlerThatBreaksTheTransaction(t *testing.T) {
	for name, hide := range map[string]bool{"returns the error": false, "hides it": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.appendPlaced("good", "bad", "fair")
			c, stop := f.run(unavailableSource{},
				applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
					if err := recordEffect(ctx, tx, "c", e); err != nil || e.AggregateID != "bad" {
						return err
					}
					_, err := tx.ExecContext(ctx, `INSERT OR ROLLBACK INTO effects (n) VALUES (1), (1)`)
					if hide {
						return nil
					}
					return err
				}))

			require.NoError(t, f.waitApplied(c, 3))
			stop()

			require.Equal(t, "good1 fair1", f.effects("c"))
			f.waitForValue("2", `SELECT group_concat(position) FROM outlog_parked`)
		})
	}
}

// TestCorruptRowIsParked: another program wrote headers that are not JSON; other events continue.
func TestCorruptRowIsParked(t *testing.T) {
	f := newFixture(t)
	const insert = `INSERT INTO outbox
		(event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, headers, created_at)
		VALUES (?, 'order', ?, 1, 0, 'Placed', ?, ?, 0)`
	f.exec(insert, "01JZZZZZZZZZZZZZZZZZZZZZZ1", "bad headers", []byte(`"x"`), `{broken`)
	f.exec(insert, "01JZZZZZZZZZZZZZZZZZZZZZZ2", "bad payload", []byte(`no`), `{}`)
	f.exec(insert, "01JZZZZZZZZZZZZZZZZZZZZZZ3", "good", []byte(`"x"`), `{}`)

	c, stop := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, 3))
	stop()

	require.Equal(t, "good1", f.effects("c"))
	f.waitForCount(2, `outlog_parked WHERE last_error LIKE '%headers of event%' OR last_error LIKE '%decode payload%'`)
}

// An error, a panic and a Goexit in a Do handler each count as a failed attempt.
func TestEffectFailuresAreRecorded(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("panic", "goexit", "error", "error")
	endpoint := &fakeEndpoint{respond: func(_ context.Context, e placedEvent) error {
		return handlerFailures[e.AggregateID]()
	}}
	opts := doOptions(endpoint)
	opts.MaxAttempts = 2

	c, stop := f.run(unavailableSource{}, opts)
	f.waitForCount(3, `outlog_parked WHERE state = 'dead' AND attempts = 2`)
	f.waitForCount(4, `outlog_attempts
		WHERE stack <> '' AND (error LIKE '%with an error value%' OR error LIKE '%Goexit%')`)
	f.waitForValue("blocked", `SELECT state FROM outlog_parked WHERE position = 4`)
	stop()

	const attempts = 3 * 2 // three events fail twice each
	require.Len(t, endpoint.calls, attempts)
	require.Eventually(t, func() bool {
		return c.Status().Failed == attempts
	}, testkit.Limit, time.Millisecond, "counted after the commit that others have seen")
	require.Equal(t, uint64(attempts), c.Status().Engine.Handlers.Count)
}
