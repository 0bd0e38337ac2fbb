package run

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestPace runs a day of health checks for each pattern of trouble. A message always reports the
// current state, the first alarms come promptly, and there is never a flood.
func TestPace(t *testing.T) {
	const trouble = "Deliveries to mail are stalled."
	for name, c := range map[string]struct {
		state func(second int) string
		first []int // seconds of the first messages
		count int
	}{
		"once":            {func(s int) string { return pick(s >= 60 && s < 600, trouble) }, []int{70, 655}, 2},
		"a blink":         {func(s int) string { return pick(s == 60 || s == 65, trouble) }, nil, 0},
		"two blinks":      {func(s int) string { return pick(s == 60 || s == 600, trouble) }, nil, 0},
		"every other one": {func(s int) string { return pick(s/5%2 == 1, trouble) }, []int{15}, 1},
		"every 3 min":     {func(s int) string { return pick(s/180%2 == 1, trouble) }, []int{190, 415, 550, 775, 910}, burst + 23},
		"two that swap":   {func(s int) string { return []string{trouble, "another"}[s/60%2] }, []int{10, 70}, burst + 23},
		"never":           {func(int) string { return admin.Well }, nil, 0},
	} {
		p, now := newPace(admin.Well, time.Now()), time.Now()
		var told []int
		for s := 0; s < 24*60*60; s += 5 {
			if at := now.Add(time.Duration(s) * time.Second); p.due(at, c.state(s)) {
				p.tried(at, c.state(s), true)
				told = append(told, s)
			}
		}
		require.Len(t, told, c.count, name)
		require.Equal(t, c.first, told[:len(c.first)], name)
	}
}

// TestFailedNotificationShows: a recipient that refuses an alarm is a problem. After the recovery
// the alarm is dropped and a warning remains, until a message gets through.
func TestFailedNotificationShows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken, refuse atomic.Bool
		var sent atomic.Int64
		to := &Recipient{"pager", func(context.Context, kind.Event, string) error {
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
			return []node.Reason{{Component: "source app.db", Symptom: health.Unread, Severity: health.Warning, NotReady: true}}
		})
		var parts sync.WaitGroup
		defer parts.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		parts.Go(func() { Notify(ctx, n, to, slog.New(slog.DiscardHandler)) })
		after := func(d time.Duration) string {
			time.Sleep(d + time.Second)
			for _, r := range n.Health(ctx) {
				if r.Symptom == health.Unnotified {
					return r.Severity + " " + r.String()
				}
			}
			return ""
		}
		const text = " notify: the last notification to pager failed: answered 400 Bad Request"
		refuse.Store(true)
		broken.Store(true)
		require.Equal(t, health.Problem+text, after(20*time.Second))
		broken.Store(false)
		refuse.Store(false)
		require.Equal(t, health.Warning+text, after(10*time.Minute))
		require.Zero(t, sent.Load(), "neither the obsolete alarm nor an all-clear for it")
		broken.Store(true)
		require.Empty(t, after(20*time.Second))
		require.EqualValues(t, 1, sent.Load())
	})
}

func pick(is bool, trouble string) string {
	if is {
		return trouble
	}
	return admin.Well
}

// TestNotify: a dead letter is reported once, also when the node starts again and when
// the first try fails; and so is the end of it.
func TestNotify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var got []string
		refuse := true
		to := &Recipient{"test", func(_ context.Context, e kind.Event, text string) error {
			mu.Lock()
			defer mu.Unlock()
			if refuse {
				refuse = false
				return errors.New("busy")
			}
			require.Contains(t, string(e.Body), `"log":`)
			got = append(got, text)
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
			parts.Go(func() { Notify(ctx, n, to, slog.New(slog.DiscardHandler)) })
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
		run(func(*node.Node) {})
		require.Len(t, got, 1)
		require.Contains(t, got[0], "There are dead events for mail.\n")
		run(func(n *node.Node) {
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := tx.ExecContext(t.Context(), `DELETE FROM outlog_parked WHERE 1`)
				return err
			}))
		})
		run(func(*node.Node) {})
		require.Len(t, got, 2)
		require.Contains(t, got[1], admin.Well+"\n")
	})
}

// TestParse: a target is a webhook that keeps to the rules for addresses, or a command that
// is there.
func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"": "give an http or https URL", "no-such-program-here": "neither", "http://example.com/x": "plain http",
		"https://me:secret@example.com/": "not allowed in the URL", "ftp://example.com": "typing errors",
		"htps://example.com/secret": "typing errors", "https://example.com/%secret": "typing errors", "example.com/secret": "neither",
		"http://ntfy.shop/x":       "use https; for a receiver on a private network, use its IP address",
		"https://example.com/hook": "", "go version": "",
	} {
		to, err := parseRecipient(text, webhook.NewSecret(), deliver.Spec{})
		if want == "" {
			require.NoError(t, err)
			require.NotContains(t, to.name, "hook", "the path may be a secret")
			continue
		}
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "secret")
	}
}

// TestTargets: a webhook and a command get the same document, which the webhook can verify.
func TestTargets(t *testing.T) {
	got := make(chan *http.Request, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		got <- r
	}))
	defer server.Close()
	e := kind.Event{ID: "1", Type: "outlog.health", Body: []byte(`{"well":true}`)}
	hook, err := parseRecipient(server.URL+"/hook", webhook.NewSecret(), deliver.Spec{})
	require.NoError(t, err)
	require.NoError(t, hook.send(t.Context(), e, "text"))
	r := testkit.Receive(t, got)
	body, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	require.Equal(t, string(e.Body), string(body))
	require.Regexp(t, "^v1,", r.Header.Get("Webhook-Signature"))

	file := filepath.Join(t.TempDir(), "message")
	command, err := parseRecipient("tee "+file, webhook.Secret{}, deliver.Spec{})
	if err != nil {
		t.Skip("no tee here")
	}
	require.NoError(t, command.send(t.Context(), e, "text"))
	written, err := os.ReadFile(file)
	require.NoError(t, err)
	require.JSONEq(t, string(e.Body), string(written))
}
