package consumer_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/failpoint"
	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// provokeFullDatabase gets SQLITE_FULL without a full disk, by using up the last rowid.
func provokeFullDatabase(ctx context.Context, tx *store.Tx) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO effects (n) VALUES (9223372036854775807), (NULL)`)
	return err
}

// A handler that returns a wrapped store.ErrUnavailable uses no attempt, and its event is not parked.
func TestDatabaseErrorUsesNoAttempt(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	var full atomic.Bool
	full.Store(true)
	var calls atomic.Int64
	c, _ := f.run(unavailableSource{}, applyOptions("c", recordThen("c", func(e placedEvent) error {
		calls.Add(1)
		require.Equal(t, 1, e.Attempt)
		if full.Load() {
			return fmt.Errorf("reserve stock: %w", store.ErrUnavailable)
		}
		return nil
	})))

	require.Eventually(t, func() bool {
		return calls.Load() >= 5 && !c.Status().Engine.TroubleSince.IsZero()
	}, testkit.Limit, time.Millisecond)
	f.waitForCount(0, `outlog_parked`)

	full.Store(false)
	require.NoError(t, f.waitApplied(c, 1))
	require.Eventually(t, func() bool { return c.Status().Engine.TroubleSince.IsZero() }, testkit.Limit, time.Millisecond)
	require.Equal(t, "a1", f.effects("c"))
}

// TestHiddenDatabaseErrorUsesNoAttempt: a statement of the
// handler meets a full database, and the handler loses the error, panics over
// it, or hides it.
func TestHiddenDatabaseErrorUsesNoAttempt(t *testing.T) {
	for name, react := range map[string]func(error) error{
		"chain lost": func(err error) error { return fmt.Errorf("reserve: %v", err) },
		"permanent":  func(err error) error { return consumer.Permanent(fmt.Errorf("reserve: %v", err)) },
		"hidden":     func(error) error { return nil },
		"panic":      func(err error) error { panic(err.Error()) },
		"goexit":     func(error) error { return handlerFailures["goexit"]() },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.exec(`CREATE TABLE bulk (b BLOB) STRICT`)
			last := f.appendPlaced("good", "a", "a")
			var full atomic.Bool
			full.Store(true)
			c, _ := f.run(unavailableSource{},
				applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
					if full.Load() && e.AggregateID == "a" {
						if err := provokeFullDatabase(ctx, tx); err != nil {
							return react(err)
						}
					}
					return recordEffect(ctx, tx, "c", e)
				}))

			require.Eventually(t, func() bool { return !c.Status().Engine.TroubleSince.IsZero() }, testkit.Limit, time.Millisecond)
			require.Contains(t, c.Status().LastError, "full")
			f.waitForCount(0, `outlog_parked`)
			require.Zero(t, f.count(`outlog_attempts`))

			full.Store(false)
			require.NoError(t, f.waitApplied(c, last))
			require.Equal(t, "good1 a1 a2", f.effects("c"))
		})
	}
}

// A handler cannot open a SQLite file of the application. That fails its event, and blocks no other.
func TestErrorOfAnotherDatabaseUsesAnAttempt(t *testing.T) {
	missing := "file:" + filepath.Join(t.TempDir(), "tenant.db") + "?mode=ro"
	lookUp := func(e placedEvent) error {
		if e.AggregateID != "tenant" {
			return nil
		}
		db, err := sql.Open("sqlite", missing)
		require.NoError(t, err)
		defer db.Close()
		return fmt.Errorf("look up settings: %w", db.Ping())
	}

	for name, route := range map[string]consumer.Route{
		"apply": applyRoute(lookUp),
		"do":    doRoute(lookUp),
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.appendPlaced("tenant", "a")
			opts := baseOptions("c")
			opts.MaxAttempts = 2
			opts.Routes = []consumer.Route{route}

			f.run(unavailableSource{}, opts)
			f.waitForValue("dead", `SELECT state FROM outlog_parked WHERE position = 1`)
			require.EqualValues(t, 2, f.queryInt(`SELECT attempts FROM outlog_parked WHERE position = 1`))
			f.waitForCount(1, `outlog_inbox WHERE position = 2`)
		})
	}
}

// TestDatabaseErrorInDoUsesNoAttempt: a Do handler that uses the database itself is
// not to blame for it.
func TestDatabaseErrorInDoUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		last := f.appendPlaced("a")
		const firstSuccessfulCall = 15
		calls := 0
		endpoint := &fakeEndpoint{respond: func(ctx context.Context, _ placedEvent) error {
			calls++
			if calls >= firstSuccessfulCall {
				return nil
			}
			err := f.db.Update(ctx, func(tx *store.Tx) error { return provokeFullDatabase(ctx, tx) })
			return fmt.Errorf("note address: %w", err)
		}}

		c, _ := f.run(unavailableSource{}, withPoll(doOptions(endpoint), time.Minute))
		time.Sleep(time.Hour)

		require.NoError(t, f.waitApplied(c, last))
		f.waitForCount(0, `outlog_attempts`)
	})
}

// TestLockErrorOfOwnPoolUsesNoAttempt: a Do handler that uses its own pool is not blamed
// for a locked database.
func TestLockErrorOfOwnPoolUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		own, err := sql.Open("sqlite", "file:"+f.db.Path())
		require.NoError(t, err)
		defer own.Close()
		last := f.appendPlaced("a")
		const firstSuccessfulCall = 15
		calls := 0
		endpoint := &fakeEndpoint{respond: func(ctx context.Context, _ placedEvent) (err error) {
			calls++
			if calls >= firstSuccessfulCall {
				return nil
			}
			require.NoError(t, f.db.Update(ctx, func(*store.Tx) error { // another caller's transaction
				_, err = own.ExecContext(ctx, `DELETE FROM effects`)
				return nil
			}))
			return fmt.Errorf("forget address: %w", err)
		}}

		c, stop := f.run(unavailableSource{}, withPoll(doOptions(endpoint), time.Minute))
		defer stop()
		time.Sleep(time.Hour)

		require.NoError(t, f.waitApplied(c, last))
		require.Equal(t, firstSuccessfulCall, calls)
		f.waitForCount(0, `outlog_attempts`)
	})
}

// TestCommitThatReportsAnErrorLeavesNothingRunning: the batch that started an
// effect is stored although its commit failed for the caller.
func TestCommitThatReportsAnErrorLeavesNothingRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var armed atomic.Bool
		f := newFixtureWithStore(t, store.Options{Engine: private.StoreOptions{Failpoint: func(point string) error {
			if point == "store.after-commit" && armed.CompareAndSwap(true, false) {
				return errors.New("who knows")
			}
			return nil
		}}})
		endpoint := &fakeEndpoint{}
		_, stop := f.run(unavailableSource{}, doOptions(endpoint))
		f.waitForCount(1, `outlog_consumers`)
		f.exec(`UPDATE outlog_consumers SET paused = 1`)
		f.appendPlaced("a")
		time.Sleep(300 * time.Millisecond) // lets the consumer become idle

		armed.Store(true)
		_ = f.db.Update(t.Context(), func(tx *store.Tx) error { // the armed one, if the consumer was not faster
			_, err := tx.ExecContext(t.Context(), `UPDATE outlog_consumers SET paused = 0`)
			return err
		})
		armed.Store(true)
		f.waitForCount(1, `outlog_inbox`)
		armed.Store(false)
		stop()
	})
}

// TestUnstoredResultIsLoggedOnce: a result that cannot be stored is tried again,
// and logged when that begins and when it is over.
func TestUnstoredResultIsLoggedOnce(t *testing.T) {
	f := newFixture(t)
	var out bytes.Buffer
	const failedCommits = 3
	failures := 0 // of one effect, so of one goroutine
	opts := doOptions(&fakeEndpoint{})
	opts.Logger = slog.New(slog.NewTextHandler(&out, nil))
	opts.Engine.Failpoint = func(point string) error {
		if point == failpoint.ConsumerAfterHandler {
			failures++
			if failures <= failedCommits {
				return errors.New("disk full")
			}
		}
		return nil
	}

	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))
	stop()

	require.Greater(t, failures, failedCommits)
	require.Equal(t, 1, strings.Count(out.String(), "deliveries are blocked by the database"), out.String())
	require.Equal(t, 1, strings.Count(out.String(), "deliveries are stored again"), out.String())
}

// An idle consumer that cannot read its parked events retries each second. It logs the failure and the
// recovery once each.
func TestUnreadableParkedTableIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		var out bytes.Buffer
		opts := withPoll(recordingOptions("c"), time.Second)
		opts.Logger = slog.New(slog.NewTextHandler(&out, nil))
		c, stop := f.run(unavailableSource{}, opts)
		require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))

		f.exec(`ALTER TABLE outlog_parked RENAME TO away`)
		time.Sleep(10 * time.Second)
		f.exec(`ALTER TABLE away RENAME TO outlog_parked`)
		time.Sleep(10 * time.Second)
		stop()

		require.Equal(t, 1, strings.Count(out.String(), "could not check parked events"), out.String())
		require.Equal(t, 1, strings.Count(out.String(), "parked events are checked again"), out.String())
	})
}
