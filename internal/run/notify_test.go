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
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/deliver"
	"outlog/internal/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestPace: however trouble comes and goes, there are few messages, the first one comes
// soon, and the last one gives the current state.
func TestPace(t *testing.T) {
	const trouble = "Events are stored, but mail cannot go on."
	for name, c := range map[string]struct {
		state func(second int) string
		most  int
		last  string
	}{
		"once":          {func(s int) string { return pick(s >= 60 && s < 600, trouble) }, 2, admin.Well},
		"a blink":       {func(s int) string { return pick(s == 60, trouble) }, 2, admin.Well},
		"every look":    {func(s int) string { return pick(s/5%2 == 1, trouble) }, 1, trouble},
		"every 3 min":   {func(s int) string { return pick(s/180%2 == 1 && s < 80_000, trouble) }, 30, admin.Well},
		"two that swap": {func(s int) string { return pick(true, []string{trouble, "another"}[s/60%2]) }, 30, ""},
		"never":         {func(int) string { return admin.Well }, 0, admin.Well},
	} {
		p, now, told := newPace(admin.Well, time.Now()), time.Now(), []int{}
		for s := 0; s < 24*60*60; s += 5 {
			if at := now.Add(time.Duration(s) * time.Second); p.due(at, c.state(s)) {
				p.tried(at, true)
				told = append(told, s)
			}
		}
		require.LessOrEqual(t, len(told), c.most, "%s: %v", name, told)
		if c.last != "" {
			require.Equal(t, c.last, p.told, name)
		}
		if c.last == trouble {
			require.Less(t, told[0], 60, name)
		}
	}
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
		to := &Recipient{"test", func(_ context.Context, e deliver.Event, text string) error {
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
		require.Contains(t, got[0], "Events move. Dead letters wait for you.\nconsumer mail: 1 event is dead")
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
		"https://me:secret@example.com/": "do not belong", "ftp://example.com": "neither", "https://example.com/hook": "", "go version": "",
	} {
		to, err := parseRecipient(text, deliver.NewSecret())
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
	e := deliver.Event{ID: "1", Type: "outlog.health", Body: []byte(`{"well":true}`)}
	hook, err := parseRecipient(server.URL+"/hook", deliver.NewSecret())
	require.NoError(t, err)
	require.NoError(t, hook.send(t.Context(), e, "text"))
	r := testkit.Receive(t, got)
	body, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	require.Equal(t, string(e.Body), string(body))
	require.Regexp(t, "^v1,", r.Header.Get("Webhook-Signature"))

	file := filepath.Join(t.TempDir(), "message")
	command, err := parseRecipient("tee "+file, deliver.Secret{})
	if err != nil {
		t.Skip("no tee here")
	}
	require.NoError(t, command.send(t.Context(), e, "text"))
	written, err := os.ReadFile(file)
	require.NoError(t, err)
	require.JSONEq(t, string(e.Body), string(written))
}
