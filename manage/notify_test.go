package manage_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

// pager receives messages, unless it is down.
type pager struct {
	isDown   atomic.Bool
	messages chan manage.Message
}

func newPager() *pager { return &pager{messages: make(chan manage.Message, 10)} }

func (p *pager) options() manage.NotifyOptions {
	return manage.NotifyOptions{PublicHost: "shop.example/outlog", Send: func(_ context.Context, m manage.Message) error {
		if p.isDown.Load() {
			return errors.New("no signal")
		}
		p.messages <- m
		return nil
	}}
}

func notifying(o manage.NotifyOptions) outlogtest.Option {
	return outlogtest.Setup(func(n *node.Node) error { return manage.Notify(n, o) })
}

func TestAlarmIsSentOnceAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		var mail mailer
		pager := newPager()
		pager.isDown.Store(true)
		n := outlogtest.New(t, noBroker, mail.option(), notifying(pager.options()))
		n.MustAppend(placed.Event("1", 1), placed.Event("2", 1))
		time.Sleep(time.Minute)
		require.Contains(t, fmt.Sprint(n.Health(ctx)), "NotifyOptions.Send failed: no signal")

		n.Reopen(ctx)
		pager.isDown.Store(false)
		alarm := testkit.Receive(t, pager.messages)
		require.True(t, alarm.Alarm, "the unsent alarm survives")
		require.Equal(t, "consumer mail", alarm.Health[0].Component)
		require.Contains(t, alarm.Text, "https://shop.example/outlog/status/target/mail")

		n.Reopen(ctx)
		time.Sleep(10 * time.Minute)
		require.Empty(t, pager.messages, "the sent one is not repeated")

		mail.isFixed.Store(true)
		_, err := manage.RetryAll(ctx, n.Node, "mail")
		require.NoError(t, err)
		time.Sleep(3 * time.Minute)
		require.Len(t, pager.messages, 1)
		require.True(t, (<-pager.messages).AllClear)
	})
}

func TestAlarmThatEndsDuringTheStopIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := make(chan struct{}, 10)
		n := outlogtest.New(t, noBroker, new(mailer).option(), notifying(manage.NotifyOptions{Send: func(context.Context, manage.Message) error {
			calls <- struct{}{}
			time.Sleep(500 * time.Millisecond)
			return nil
		}}))
		n.MustAppend(placed.Event("1", 1))
		testkit.Receive(t, calls)

		n.Reopen(t.Context())
		time.Sleep(5 * time.Minute)

		require.Empty(t, calls)
	})
}

func TestSendThatHangsOrPanicsIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		n := outlogtest.New(t, noBroker, new(mailer).option())
		require.NoError(t, manage.Notify(n.Node, manage.NotifyOptions{Send: func(context.Context, manage.Message) error {
			switch calls.Add(1) {
			case 1:
				<-t.Context().Done()
			case 2:
				panic("no mailer")
			}
			return nil
		}}))

		n.MustAppend(placed.Event("1", 1))
		time.Sleep(5 * time.Minute)

		require.EqualValues(t, 3, calls.Load())
	})
}

func TestRunWaitsForTheAlarmAboutALostFile(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not remove an open file")
	}
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true, Logger: new(testkit.Lines).Logger()})
		require.NoError(t, err)
		defer n.Close()
		pager := newPager()
		require.NoError(t, manage.Notify(n, pager.options()))
		time.AfterFunc(time.Minute, func() { _ = os.Remove(node.DatabasePath(dir)) })

		require.ErrorIs(t, n.Run(t.Context()), store.ErrReplaced)

		require.Len(t, pager.messages, 1)
		require.Contains(t, (<-pager.messages).Text, "has stopped delivering")
		require.ErrorIs(t, manage.Notify(n, pager.options()), node.ErrClosed)
	})
}

func TestInvalidNotifyOptions(t *testing.T) {
	n := outlogtest.New(t, noBroker)
	send := newPager().options().Send
	cases := map[string]manage.NotifyOptions{
		"nothing":             {},
		"only a heartbeat":    {Heartbeat: "https://monitor.example/secret"},
		"both":                {Send: send, URL: "https://chat.example/secret"},
		"URL without scheme":  {URL: "chat.example/secret"},
		"invalid heartbeat":   {Send: send, Heartbeat: "https://monitor.example/secret\n"},
		"URL as a PublicHost": {Send: send, PublicHost: "https://shop.example"},
	}

	for name, o := range cases {
		err := manage.Notify(n.Node, o)
		require.ErrorIs(t, err, node.ErrInvalidOption, name)
		require.NotContains(t, err.Error(), "secret", name)
	}

	require.NoError(t, manage.Notify(n.Node, manage.NotifyOptions{Send: send}))
	require.ErrorIs(t, manage.Notify(n.Node, manage.NotifyOptions{Send: send}), node.ErrInvalidOption, "a second call")
}

// fakeInternet serves the requests of http.DefaultTransport in virtual time.
type fakeInternet struct {
	mu       sync.Mutex
	respond  http.HandlerFunc // If it is nil, connections are refused.
	requests []string         // the method, the path and the body
}

func useFakeInternet(t *testing.T) *fakeInternet {
	original := http.DefaultTransport
	t.Cleanup(func() { http.DefaultTransport = original })
	internet := new(fakeInternet)
	http.DefaultTransport = internet
	return internet
}

func (f *fakeInternet) RoundTrip(r *http.Request) (*http.Response, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.respond == nil {
		return nil, errors.New("connection refused")
	}

	var body strings.Builder
	if r.Body != nil {
		_, _ = io.Copy(&body, r.Body)
	}
	f.requests = append(f.requests, r.Method+" "+r.URL.Path+" "+body.String())
	response := httptest.NewRecorder()
	f.respond(response, r)
	return response.Result(), nil
}

// serveFor responds to requests for a time, and returns them.
func (f *fakeInternet) serveFor(d time.Duration, respond http.HandlerFunc) string {
	f.mu.Lock()
	f.respond, f.requests = respond, nil
	f.mu.Unlock()
	time.Sleep(d)

	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Join(f.requests, "\n")
}

func TestURLAndHeartbeat(t *testing.T) {
	internet := useFakeInternet(t)
	synctest.Test(t, func(t *testing.T) {
		var log testkit.Lines
		urls := manage.NotifyOptions{URL: "https://chat.invalid/secret-hook", Heartbeat: "https://monitor.invalid/secret-ping"}
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true, Logger: log.Logger()}), new(mailer).option(), notifying(urls))
		reasons := func() string { return fmt.Sprint(n.Health(t.Context())) }
		accept := func(http.ResponseWriter, *http.Request) {}

		require.Equal(t, 3, strings.Count(internet.serveFor(3*time.Minute, accept), "GET /secret-ping"))

		internet.serveFor(2*time.Minute, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "OK (not found)") })
		require.Contains(t, reasons(), "the monitor has no check with this URL")

		internet.serveFor(0, nil)
		n.MustAppend(placed.Event("1", 1))
		time.Sleep(time.Minute)
		require.Contains(t, reasons(), "notification to chat.invalid failed: connection refused")
		require.NotContains(t, reasons(), "secret")

		requests := internet.serveFor(2*time.Minute, http.RedirectHandler("/login", http.StatusFound).ServeHTTP)
		require.Contains(t, reasons(), "answered 302")
		require.NotContains(t, requests, "GET", "neither the redirect, nor a heartbeat while alarms fail")

		requests = internet.serveFor(10*time.Minute, accept)
		require.Contains(t, requests, "POST /secret-hook")
		require.Equal(t, 1, strings.Count(requests, `"alarm":true`), requests)
		require.NotContains(t, log.String(), "secret")
	})
}

// The recipient's last message may be from after the backup, so the first start reports the state again.
func TestRestoredLogReportsItsState(t *testing.T) {
	for name, hasDeadEvent := range map[string]bool{"healthy": false, "with a dead event": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mail mailer
				mail.isFixed.Store(!hasDeadEvent)
				original := outlogtest.New(t, noBroker, mail.option(), notifying(newPager().options()))
				original.MustAppend(placed.Event("1", 1))
				time.Sleep(time.Minute)
				dir := t.TempDir()
				require.NoError(t, original.Store().Backup(t.Context(), node.DatabasePath(dir)))

				pager := newPager()
				for range 2 {
					n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true})
					require.NoError(t, err)
					require.NoError(t, errors.Join(n.Handle(mail.consumer()), manage.Notify(n, pager.options()), n.Start(t.Context())))
					time.Sleep(3 * time.Minute)
					require.NoError(t, n.Close())
				}

				require.Len(t, pager.messages, 1)
				message := <-pager.messages
				require.Equal(t, hasDeadEvent, message.Alarm)
				require.Equal(t, !hasDeadEvent, message.AllClear)
			})
		})
	}
}
