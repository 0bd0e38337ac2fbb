package standalone

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/ops"
	"outlog/outbox"
	"outlog/store"
)

// ownProgram runs a program that embeds a node until the returned function is
// called: one event, which its consumers have applied.
func ownProgram(t *testing.T, o node.Options, serve bool, consumers ...string) (stop func()) {
	n, err := node.Open(t.Context(), o)
	require.NoError(t, err)
	for _, name := range consumers {
		require.NoError(t, n.Handle(consumer.Options{Name: name, Start: consumer.Beginning, Routes: []consumer.Route{
			consumer.Apply("Booked", func(context.Context, *store.Tx, consumer.Event[int]) error { return nil })}}))
	}
	ctx, cancel := context.WithCancel(t.Context())
	ran, served := make(chan error, 1), make(chan error, 1)
	go func() { ran <- n.Run(ctx) }()
	if serve {
		go func() { served <- ops.Serve(ctx, n, ops.Options{}) }()
		require.Eventually(t, func() bool {
			owner, _, err := platform.OwnerOf(n.Store().Path())
			return err == nil && owner.Address != ""
		}, testkit.Limit, time.Millisecond, "the commands need the address")
	} else {
		served <- nil
	}
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "room", AggregateID: "1", Type: "Booked", Data: 1})
		return err
	}))
	require.NoError(t, n.Drain(testkit.Limited(t)))
	return func() {
		cancel()
		require.NoError(t, testkit.Receive(t, served))
		require.NoError(t, testkit.Receive(t, ran))
		require.NoError(t, n.Close())
	}
}

// TestProgramOfYourOwn: the commands work on a database file that a library user's
// program has, beside it and without it.
func TestProgramOfYourOwn(t *testing.T) {
	enterWorkingDir(t, nil)
	ok := func(line, want string) {
		t.Helper()
		c := call(t, t.Context(), line)
		require.Zero(t, c.status, "%s: %s%s", line, c.stdout, c.stderr)
		require.Regexp(t, want, c.stdout, line)
	}
	stop := ownProgram(t, node.Options{DB: "app.db"}, true, "mailer")
	for range 2 {
		ok("status --dir app.db", `mailer +1 +0`)
		ok("verify --dir app.db", `events on the stream +1 event`)
		ok("reconcile --dir app.db --dry-run", `none: stream and log agree at position 1`)
		ok("pause mailer --dir app.db", `mailer paused`)
		ok("resume mailer --dir app.db", `mailer resumed`)
		ok("explain 1 --dir app.db", `mailer +applied`)
		if stop != nil {
			ok("status --dir app.db", `guarantee +what was committed survives`)
			stop()
			stop = nil
		}
	}
	ok("doctor --dir app.db", `start the program with the consumers mailer`)
	ok("backup copy --dir app.db", "stop the program with the consumers mailer, and run `outlog restore ")
}

// TestFileNamedAnotherWay: the stream of a database file is the one that its program
// has, by whatever name an operator gives the file.
func TestFileNamedAnotherWay(t *testing.T) {
	for real, o := range map[string]node.Options{"data/outlog.db": {Dir: "data"}, "disk/app.db": {DB: "app.db"}} {
		enterWorkingDir(t, nil)
		if o.DB != "" {
			require.NoError(t, os.Mkdir("disk", 0o700))
			if err := os.Symlink(real, o.DB); err != nil {
				t.Skip(err) // needs a privilege on Windows
			}
		}
		ownProgram(t, o, false)()
		for _, name := range []string{real, o.Dir + o.DB} {
			c := call(t, t.Context(), "verify --stream --dir "+name)
			require.Zero(t, c.status, "%s: %s%s", name, c.stdout, c.stderr)
		}
	}
}

// TestServeLeavesOtherLogsAlone: the order service adds nothing to the log of a
// program of its own.
func TestServeLeavesOtherLogsAlone(t *testing.T) {
	for want, consumers := range map[string][]string{"the program with the consumers mailer": {"mailer"}, "a program without consumers": nil} {
		enterWorkingDir(t, nil)
		ownProgram(t, node.Options{Dir: "data"}, false, consumers...)()
		before := workingDirContents(t)
		c := call(t, t.Context(), "serve --dir data --http 127.0.0.1:0")
		require.Equal(t, cli.ExitFailed, c.status)
		require.Contains(t, c.stderr, "belongs to "+want+", not to the order service")
		require.Equal(t, before[filepath.Join("data", "outlog.db")], workingDirContents(t)[filepath.Join("data", "outlog.db")])
	}
}

// shopHandler answers as serve does.
func shopHandler(n *node.Node, traces trace.TracerProvider) http.Handler {
	config, _ := loadServe(nil)
	return pluginHTTP(n.Engine(), shop(""), config, serviceEnv{logger: slog.New(slog.DiscardHandler), traces: traces}).Handler()
}

// TestFrontPage: the address of serve shows a browser the status page.
func TestFrontPage(t *testing.T) {
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true})
	require.NoError(t, err)
	defer n.Close()
	srv := httptest.NewServer(shopHandler(n, noop.NewTracerProvider()))
	defer srv.Close()
	resp, err := http.Get(srv.URL)
	require.NoError(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Contains(t, string(body), "Events are flowing.")
}

func TestCommandsOfOutlogRunOnAProgramsLog(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("OUTLOG_DIR", "data")
	stop := ownProgram(t, node.Options{Dir: "data", NoBroker: true}, false, "mail")
	stop()
	before := workingDirContents(t)

	for _, line := range []string{"config", "check", "secret notify", "secret mail --dir ./data", "send-test mail", "tenants", "tenants close a"} {
		refused := call(t, t.Context(), line)
		require.Equal(t, cli.ExitFailed, refused.status, line)
		require.Contains(t, refused.stderr, "belongs to a Go program", line)
	}
	require.Equal(t, before, workingDirContents(t))

	require.NoError(t, os.WriteFile("other.yaml", []byte("database: app.db\nretention: 3d\n"), 0o600))
	require.Contains(t, call(t, t.Context(), "config --file other.yaml").stdout, "retention")
	require.Contains(t, call(t, t.Context(), "config --schema").stdout, "retention")

	monitor := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer monitor.Close()
	tested := call(t, t.Context(), "send-test notify --notify "+monitor.URL)
	require.Contains(t, tested.stdout, "accepted", "a flag needs no program")
	require.Contains(t, tested.stderr, "does NOT test the Go program")
}
