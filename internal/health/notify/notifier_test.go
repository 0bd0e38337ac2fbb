package notify

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestFailedNotificationShows: a recipient that refuses an alarm is a problem. After the recovery
// the alarm is dropped and a warning remains, until a message gets through.
func TestFailedNotificationShows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken, refuse atomic.Bool
		var sent atomic.Int64
		to := &Recipient{Name: "pager", Send: func(context.Context, Document) error {
			if refuse.Load() {
				return errors.New("answered 400 Bad Request\nthe body")
			}
			sent.Add(1)
			return nil
		}}
		n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer n.Close()
		n.AddReasons(func(context.Context) []node.Reason {
			if !broken.Load() {
				return nil
			}
			return []node.Reason{{Component: "source app.db", Symptom: health.SymptomFileNotRead, Severity: health.Warning, NotReady: true}}
		})
		var parts sync.WaitGroup
		defer parts.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		parts.Go(func() { require.NoError(t, n.Run(ctx)) })
		parts.Go(func() { Run(ctx, n.Engine(), to, Options{Logger: slog.New(slog.DiscardHandler)}) })
		after := func(d time.Duration) string {
			time.Sleep(d + time.Second)
			for _, r := range n.Health(ctx) {
				if r.Symptom == health.SymptomNotifyFails {
					return r.Severity + " " + r.String()
				}
			}
			return ""
		}
		const text = " notify: the last notification to pager failed: answered 400 Bad Request"
		refuse.Store(true)
		broken.Store(true)
		require.Equal(t, health.Problem+text, after(20*time.Second))
		require.False(t, health.AllowsHeartbeat(health.Check{Reasons: slices.DeleteFunc(n.Health(ctx), func(r node.Reason) bool { return r.NotReady })}))
		broken.Store(false)
		refuse.Store(false)
		require.Equal(t, health.Warning+text, after(10*time.Minute))
		require.Zero(t, sent.Load(), "neither the obsolete alarm nor an all-clear for it")
		broken.Store(true)
		require.Empty(t, after(20*time.Second))
		require.EqualValues(t, 1, sent.Load())

		refuse.Store(true)
		broken.Store(false)
		require.NotEmpty(t, after(10*time.Minute), "the all-clear fails")
		require.Error(t, n.Engine().SendTest(ctx, RecipientKey))
		require.NotEmpty(t, after(0))
		refuse.Store(false)
		require.NoError(t, n.Engine().SendTest(ctx, RecipientKey))
		require.Empty(t, after(0), "a successful test ends the notice")
	})
}

// TestNotify: a dead letter is reported once, also when the node starts again and when
// the first try fails; and so is the end of it.
func TestNotify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var got []string
		refuse := true
		to := &Recipient{Name: "test", Send: func(_ context.Context, d Document) error {
			mu.Lock()
			defer mu.Unlock()
			if refuse {
				refuse = false
				return errors.New("busy")
			}
			require.Contains(t, string(d.JSON), `"log":`)
			got = append(got, d.Message.Text)
			return nil
		}}
		dir := t.TempDir()
		run := func(work func(n *node.Node)) {
			n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			require.NoError(t, n.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{
				consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[int]) error {
					return consumer.Permanent(errors.New("no such address"))
				})}}))
			ctx, stop := context.WithCancel(t.Context())
			var parts sync.WaitGroup
			parts.Go(func() { require.NoError(t, n.Run(ctx)) })
			parts.Go(func() {
				Run(ctx, n.Engine(), to, Options{Host: "outlog.example", Logger: slog.New(slog.DiscardHandler)})
			})
			work(n)
			time.Sleep(5 * time.Minute)
			stop()
			parts.Wait()
			require.NoError(t, n.Close())
		}
		run(func(n *node.Node) {
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: 1})
				return err
			}))
		})
		run(func(n *node.Node) {
			history, err := health.ReadHistory(t.Context(), n.Store().Engine(), 0, 100)
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(history), "mail has 1 dead event: ")
			require.NotContains(t, fmt.Sprint(history), "order/1", "the history may outlive the aggregate")
		})
		require.Len(t, got, 1)
		require.Contains(t, got[0], "There are dead events for mail.\n")
		require.Contains(t, got[0], "\nhttps://outlog.example/status/target/mail\n")
		run(func(n *node.Node) {
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := tx.ExecContext(t.Context(), `DELETE FROM outlog_parked WHERE 1`)
				return err
			}))
		})
		run(func(*node.Node) {})
		require.Len(t, got, 2)
		require.Contains(t, got[1], health.HealthyHeadline+"\n")
	})
}

// TestAlarmHasAnAbsoluteDirectory: its commands work wherever the reader pastes them.
func TestAlarmHasAnAbsoluteDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		f := &nodeFixture{t: t, dir: "data"}
		f.setAnswer(0, consumer.Permanent(errors.New("refused")))
		f.start()
		defer f.stop()
		f.place(1, nil)
		_, messages := f.stateAfter(time.Minute)
		require.Equal(t, 1, messages)
		require.Contains(t, f.messageTexts()[0], "--dir "+human.ShellQuote(platform.Absolute("data"))+"`")
	})
}

func TestAdviceNamesTheFailedExpression(t *testing.T) {
	for key, cause := range map[string]error{"notify_when": ErrWhen, "notify_body": ErrBody} {
		failure := &sendFailure{at: time.Now(), err: fmt.Errorf("%w\nthe reason", cause)}
		require.Contains(t, failure.reasons("pager")[0].Advice, key)
	}
}
