package standalone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	runner "outlog/internal/run"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
)

// testRequestsCmd is run by the test helpers in clients/. It makes one pass like `run --once`,
// sends a target's requests to a recorder in this process, and prints them. The helper then
// passes them to the application's HTTP handler, so no outlog process outlives a call of the
// helper.
type testRequestsCmd struct {
	Target string   `arg:"" optional:"" help:"Name of a target in the file. Without it, every event is sent."`
	File   string   `default:"outlog.yaml" placeholder:"FILE" help:"Configuration file of the project."`
	DB     []string `name:"db" required:"" sep:"none" placeholder:"FILE" help:"SQLite file of the test."`
	Log    string   `required:"" placeholder:"DIR" help:"Temporary data directory, which remembers what was sent."`
	Unsent bool     `help:"Allow missing variables in the URL, the headers and the secrets, because the requests are not passed to the application."`
	Ahead  float64  `placeholder:"SECONDS" help:"Also send the delayed events that are due within this time."`
}

// testSecretVariable may hold a signing secret that replaces those of the target.
const testSecretVariable = "OUTLOG_TEST_SECRET"

// maxAheadSeconds keeps --ahead from overflowing a time.Duration.
const maxAheadSeconds = 1e9

// testRequestsDocument is the output of test-requests.
type testRequestsDocument struct {
	Requests []testRequest `json:"requests"`
	// Undelivered says which events cannot be sent and why. It is "" if there are none.
	Undelivered string `json:"undelivered"`
	// HasResponseRules is true if the target has `success` or `outcome`. The helper must then run
	// test-response for each response.
	HasResponseRules bool `json:"judged,omitempty"`
	// Timeout is that of a pull target, in seconds. The helper applies it to the handler.
	Timeout float64 `json:"timeout,omitempty"`
	// IsSettled is true if only a new row of the table outbox can lead to more requests. If the
	// handlers add none, the helper needs no further pass.
	IsSettled bool `json:"settled,omitempty"`
}

type testRequest struct {
	Path    string            `json:"path"` // It includes the query.
	Method  string            `json:"method"`
	Headers map[string]string `json:"headers"`
	Body    []byte            `json:"body"`

	position int64 // The position of the request's event, or 0 for a batch.
}

// Run prints the requests for the rows that no earlier run with the same directory has seen.
func (c *testRequestsCmd) Run(ctx context.Context, out cli.Output) error {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	receiver := new(recorder)
	server := &http.Server{Handler: receiver}
	go func() { _ = server.Serve(listener) }() // Close ends this goroutine.
	defer server.Close()

	config, usesCapture, err := settings.LoadTest(settings.TestOptions{
		File:                c.File,
		Target:              c.Target,
		Origin:              "http://" + listener.Addr().String(),
		Secret:              os.Getenv(testSecretVariable),
		AllowMissingSecrets: c.Unsent,
	})
	if err != nil {
		return err
	}
	config.Databases = c.DB
	config.Dir = c.Log
	config.RemoveRows = new(false)
	config.Synchronous = "NORMAL" // The log is temporary, and need not survive a power cut.

	// `success` and `outcome` are meant for the application's responses, so do not apply them to
	// the recorder's.
	hook := testWebhook(config)
	hasResponseRules := hook.Success != "" || hook.Outcome != "" || len(hook.Outcomes) > 0
	hook.Success = ""
	hook.Outcome = ""
	hook.Outcomes = nil

	if c.Ahead > 0 {
		ahead := time.Duration(min(c.Ahead, maxAheadSeconds) * float64(time.Second))
		makeDue := func(r *runner.Runner) error { return r.ReleaseDelayed(ctx, ahead) }
		if err := withTestRunner(ctx, config, makeDue); err != nil {
			return err
		}
	}

	var d testRequestsDocument
	var hasEvents, hasDelayed bool
	err = withTestRunner(ctx, config, func(r *runner.Runner) (err error) {
		if d, err = receiver.record(ctx, r); err != nil {
			return err
		}
		if hasDelayed, err = r.HasDelayed(ctx); err != nil {
			return err
		}
		hasEvents, err = r.HasEventsForTarget(ctx)
		return err
	})
	if err != nil {
		return err
	}
	d.HasResponseRules = hasResponseRules
	d.Timeout = config.WorkerTimeout().Seconds()

	usesDefaultTable := cmp.Or(config.Table, "outbox") == "outbox"
	d.IsSettled = len(d.Requests) > 0 && d.Undelivered == "" && !hasDelayed && usesDefaultTable

	// An empty result may be a mistake in the test, so check for the two usual ones.
	if len(d.Requests) == 0 && d.Undelivered == "" {
		if usesCapture && !hasEvents {
			return fmt.Errorf("nothing was sent, but %s has captured tables for %s, "+
				"which a test helper does not read; test it with `outlog run --once`, or leave them out of its types",
				c.File, c.Target)
		}
		if err := c.requireCommitted(ctx); err != nil {
			return err
		}
	}
	return terminal.WriteJSON(out.Out, d)
}

// withTestRunner opens a runner for one pass.
func withTestRunner(ctx context.Context, config *settings.Config, pass func(*runner.Runner) error) error {
	opts := runner.Options{From: intake.Beginning, Once: true, Logger: slog.New(slog.DiscardHandler)}
	r, err := runner.Open(ctx, &runner.Config{Config: config}, opts)
	if err != nil {
		return err
	}
	return errors.Join(pass(r), r.Close())
}

// requireCommitted fails if the test may have written rows that another process cannot see yet.
func (c *testRequestsCmd) requireCommitted(ctx context.Context) error {
	for _, path := range c.DB {
		hasOpenWrite, err := appfile.HasOpenWrite(ctx, path)
		if err != nil {
			return err
		}
		if hasOpenWrite {
			return fmt.Errorf("a transaction on %s is still open, and outlog cannot see its rows; "+
				"commit it first, also in each handler, and do not wrap the test in a transaction", path)
		}
	}
	return nil
}

// recorder is a receiver that accepts and keeps every request.
type recorder struct {
	mu       sync.Mutex
	requests []testRequest
}

// record makes one pass, and returns its requests in commit order, so that a test can compare
// them with a list. They must be sorted, because outlog keeps the order only within an
// aggregate.
func (rec *recorder) record(ctx context.Context, r *runner.Runner) (d testRequestsDocument, err error) {
	summary, err := r.Once(ctx)
	if err = errors.Join(err, summary.ReadError); err != nil {
		return d, err
	}

	rec.mu.Lock()
	d.Requests = append([]testRequest{}, rec.requests...)
	rec.mu.Unlock()
	for i, request := range d.Requests {
		if d.Requests[i].position, err = r.Position(ctx, request.Headers["webhook-id"]); err != nil {
			return d, err
		}
	}
	slices.SortStableFunc(d.Requests, func(a, b testRequest) int { return cmp.Compare(a.position, b.position) })

	if !summary.OK() {
		d.Undelivered, err = r.DescribeUndelivered(ctx, summary)
	}
	return d, err
}

func (rec *recorder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	r.Header.Del("Content-Length") // The helper's HTTP client sets its own.
	headers := map[string]string{}
	for name := range r.Header {
		headers[strings.ToLower(name)] = r.Header.Get(name)
	}

	rec.mu.Lock()
	defer rec.mu.Unlock()
	rec.requests = append(rec.requests, testRequest{Path: r.RequestURI, Method: r.Method, Headers: headers, Body: body})
}
