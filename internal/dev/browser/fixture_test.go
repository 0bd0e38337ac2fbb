package browser

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/ops"
	"outlog/outbox"
	"outlog/store"
)

// hostile is text that a page must show and not obey. It is in every field that events,
// errors and people can fill.
const hostile = `"><script>document.title='hacked'</script><img src=x onerror="document.title='hacked'">`

// stepTimeout is how long a page or a consumer may take on a slow machine.
const stepTimeout = time.Minute

// name is that of the consumer, which is part of paths.
const name = `a/b & "c" <i>`

// shop is a running node whose consumer gives up each event with a payload that says so.
type shop struct {
	t        *testing.T
	node     *node.Node
	url      string      // of the status page
	repaired atomic.Bool // the consumer accepts all events
}

func newShop(t *testing.T, o ops.Options) *shop {
	o.Listen = freeAddress(t)
	options := node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)}
	options.Engine.TrustsRequests = true // Without o.Token, the browser need not log in.
	n, err := node.Open(t.Context(), options)
	require.NoError(t, err)
	s := &shop{t: t, node: n, url: "http://" + o.Listen + "/status"}
	take := func(ctx context.Context, tx *store.Tx, e consumer.Event[string]) error {
		if strings.Contains(e.Data, "bad") && !s.repaired.Load() {
			return consumer.Permanent(errors.New("out of stock: " + e.Data))
		}
		return nil
	}
	require.NoError(t, n.Handle(consumer.Options{Name: name, Start: consumer.Beginning, Poll: 10 * time.Millisecond,
		Routes: []consumer.Route{consumer.Apply("Placed"+hostile[:20], take)}, Clear: func(context.Context, *store.Tx, int64) error { return nil }}))
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 2)
	go func() { ended <- n.Run(ctx) }()
	go func() { ended <- ops.Serve(ctx, n, o) }()
	t.Cleanup(func() {
		stop()
		require.NoError(t, errors.Join(testkit.Receive(t, ended), testkit.Receive(t, ended)))
		require.NoError(t, n.Close())
	})
	require.Eventually(t, func() bool {
		answer, err := http.Get("http://" + o.Listen + "/healthz")
		return err == nil && answer.Body.Close() == nil && answer.StatusCode == http.StatusOK
	}, stepTimeout, 10*time.Millisecond)
	return s
}

// append adds events of an aggregate and waits until the consumer has come to them.
func (s *shop) append(aggregate string, payloads ...string) (ids []string) {
	s.t.Helper()
	var last int64
	require.NoError(s.t, s.node.Update(s.t.Context(), func(tx *store.Tx) error {
		for _, p := range payloads {
			one, err := s.node.Append(s.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed" + hostile[:20], Data: p,
				Headers: map[string]string{"note": hostile}})
			if err != nil {
				return err
			}
			ids, last = append(ids, one[0].ID), one[0].Position
		}
		return nil
	}))
	ctx, cancel := context.WithTimeout(s.t.Context(), stepTimeout)
	defer cancel()
	if err := s.node.WaitApplied(ctx, name, last); err != nil {
		require.ErrorIs(s.t, err, consumer.ErrParked)
	}
	return ids
}

// freeAddress returns an unused address.
func freeAddress(t *testing.T) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer ln.Close()
	return ln.Addr().String()
}

// startBrowser starts a browser, which ends with the test. The library gives it an empty
// profile, and takes away its sandbox only where root starts it.
func startBrowser(t *testing.T) context.Context {
	var program string
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil && program == "" {
			program = path
		}
	}
	if program == "" {
		t.Skip("NOT TESTED: there is no chromium here")
	}
	flags := []chromedp.ExecAllocatorOption{chromedp.ExecPath(program), chromedp.WSURLReadTimeout(stepTimeout)}
	for _, f := range []string{"headless", "disable-gpu", "disable-quic", "no-first-run", "disable-background-networking", "disable-component-update", "disable-sync"} {
		flags = append(flags, chromedp.Flag(f, true))
	}
	ctx, stop := chromedp.NewExecAllocator(t.Context(), flags...)
	t.Cleanup(stop)
	ctx, stop = chromedp.NewContext(ctx)
	t.Cleanup(stop)
	require.NoError(t, chromedp.Do(ctx))
	return ctx
}

// openTab opens a tab as wide as a device.
func openTab(t *testing.T, browser context.Context, width int64, script bool) context.Context {
	ctx, closeTab := chromedp.NewContext(browser)
	t.Cleanup(closeTab)
	require.NoError(t, chromedp.Listen(ctx, func(event any) {
		if d, ok := event.(*page.EventJavascriptDialogOpening); ok {
			t.Errorf("a page opened a dialog: %s", d.Message)
		}
	}))
	device := []chromedp.EmulateViewportOption{}
	if width < 500 {
		device = append(device, chromedp.EmulateMobile)
	}
	do(t, ctx, chromedp.EmulateViewport(width, 844, device...))
	callProtocol(t, ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: !script})
	return ctx
}

// do runs steps within stepTimeout.
func do(t *testing.T, tab context.Context, steps ...chromedp.Action[chromedp.Void]) {
	t.Helper()
	ctx, cancel := context.WithTimeout(tab, stepTimeout)
	defer cancel()
	require.NoError(t, chromedp.Do(ctx, steps...))
}

// resultOf runs a step that returns something.
func resultOf[T any](t *testing.T, tab context.Context, step chromedp.Action[T]) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(tab, stepTimeout)
	defer cancel()
	answer, err := chromedp.Run(ctx, step)
	require.NoError(t, err)
	return answer
}

// callProtocol sends a command of the browser's protocol.
func callProtocol[P, R any](t *testing.T, tab context.Context, command cdp.Command[P, R], params P) {
	t.Helper()
	ctx, cancel := context.WithTimeout(tab, stepTimeout)
	defer cancel()
	_, err := chromedp.Call(ctx, command, params)
	require.NoError(t, err)
}
