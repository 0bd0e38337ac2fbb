package testkit

import (
	"encoding/json"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// FakeLitestream answers on a control socket as Litestream does, and replicates nothing. It scripts the faults
// of tests in virtual time; internal/dev/litestream has the tests with the real program.
//
// Create it outside a synctest bubble. The bubble's clock then stands still during each request.
type FakeLitestream struct {
	Socket string

	mu    sync.Mutex
	state LitestreamState
	syncs map[string]int
}

// LitestreamState says how a FakeLitestream behaves.
type LitestreamState struct {
	Version   string   // "v0.5.18" if empty
	StartedAt string   // It tells one process from another.
	Files     []string // the files that it replicates
	IsAbsent  bool     // It closes each connection without a response.

	// OnSync is called for each upload, and may block. Its error is the upload's. It may be nil.
	OnSync func(path string) error
}

// NewFakeLitestream starts a FakeLitestream that replicates some files, until the test ends.
func NewFakeLitestream(t testing.TB, files ...string) *FakeLitestream {
	t.Helper()
	if runtime.GOOS == "windows" {
		RunsElsewhere(t, "Litestream does not support Windows")
	}

	l := &FakeLitestream{Socket: SocketPath(t), state: LitestreamState{Files: files}, syncs: map[string]int{}}
	listener, err := net.Listen("unix", l.Socket)
	require.NoError(t, err)

	server := &http.Server{Handler: l}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return l
}

// SocketPath returns a free path for a Unix socket. One in t.TempDir could exceed the limit of about 100 bytes.
func SocketPath(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "outlog")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return filepath.Join(dir, "socket")
}

// Change changes the behaviour for later requests.
func (l *FakeLitestream) Change(change func(*LitestreamState)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.state)
}

// Syncs returns how many uploads of a file were requested.
func (l *FakeLitestream) Syncs(path string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.syncs[path]
}

func (l *FakeLitestream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	state := l.state
	l.mu.Unlock()
	if state.IsAbsent {
		panic(http.ErrAbortHandler)
	}
	if state.Version == "" {
		state.Version = "v0.5.18"
	}

	response := map[string]any{}
	switch r.URL.Path {
	case "/info":
		response["version"] = state.Version
		response["started_at"] = state.StartedAt
	case "/list":
		var databases []map[string]string
		for _, path := range state.Files {
			databases = append(databases, map[string]string{"path": path, "status": "replicating"})
		}
		response["databases"] = databases
	case "/sync":
		if err := l.sync(r, state); err != nil {
			w.WriteHeader(http.StatusInternalServerError)
			response["error"] = err.Error()
		}
	}
	_ = json.NewEncoder(w).Encode(response)
}

func (l *FakeLitestream) sync(r *http.Request, state LitestreamState) error {
	var request struct{ Path string }
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		return err
	}

	l.mu.Lock()
	l.syncs[request.Path]++
	l.mu.Unlock()

	if state.OnSync == nil {
		return nil
	}
	return state.OnSync(request.Path)
}
