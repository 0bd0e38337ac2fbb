package testkit

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// FakeLitestream answers on a control socket as Litestream does, and replicates nothing. Each of its processes
// claims to have begun with a whole copy. It scripts the faults
// of tests in virtual time; internal/dev/litestream has the tests with the real program.
//
// Create it outside a synctest bubble. The bubble's clock then stands still during each request.
type FakeLitestream struct {
	Socket string

	mu    sync.Mutex
	state LitestreamState
	syncs map[string]int

	lastCopies map[string]fakeCopy // by the database's path
	isStopped  bool
}

// fakeCopy is the last LTX file of a database.
type fakeCopy struct {
	id       uint64
	restarts int
	salts    [2]uint32
}

// LitestreamState says how a FakeLitestream behaves.
type LitestreamState struct {
	Version  string   // "v0.5.18" if empty
	Restarts int      // It tells one process from another.
	Files    []string // the files that it replicates
	IsAbsent bool     // It closes each connection without a response.

	// LastID is the LTX file that each upload reports. If it is set, the fake writes no such files.
	LastID uint64

	// OnSync is called for each upload, and may block. Its error is the upload's. It may be nil.
	OnSync func(path string) error
}

// StartedAt returns the time at which the present process claims to have started.
func (s LitestreamState) StartedAt() time.Time { return time.Unix(int64(s.Restarts)*3600, 0).UTC() }

// NewFakeLitestream starts a FakeLitestream that replicates some files, until the test ends.
func NewFakeLitestream(t testing.TB, files ...string) *FakeLitestream {
	t.Helper()
	if runtime.GOOS == "windows" {
		RunsElsewhere(t, "Litestream does not support Windows")
	}

	l := &FakeLitestream{Socket: SocketPath(t), state: LitestreamState{Files: files}, syncs: map[string]int{}}
	l.lastCopies = map[string]fakeCopy{}
	listener, err := net.Listen("unix", l.Socket)
	require.NoError(t, err)

	server := &http.Server{Handler: l}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() {
		_ = server.Close()
		l.stop()
	})
	return l
}

// stop keeps the requests that are still running from writing into a directory that the test is about to remove.
func (l *FakeLitestream) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isStopped = true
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
		response["started_at"] = state.StartedAt()
	case "/list":
		var databases []map[string]string
		for _, path := range state.Files {
			databases = append(databases, map[string]string{"path": path, "status": "replicating"})
		}
		response["databases"] = databases
	case "/sync":
		lastID, err := l.sync(r, state)
		response["txid"] = lastID
		if err != nil {
			w.WriteHeader(http.StatusInternalServerError)
			response["error"] = err.Error()
		}
	}
	_ = json.NewEncoder(w).Encode(response)
}

func (l *FakeLitestream) sync(r *http.Request, state LitestreamState) (lastID uint64, err error) {
	var request struct{ Path string }
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		return 0, err
	}

	l.mu.Lock()
	l.syncs[request.Path]++
	l.mu.Unlock()

	if state.OnSync != nil {
		if err := state.OnSync(request.Path); err != nil {
			return 0, err
		}
	}
	if state.LastID > 0 {
		return state.LastID, nil
	}
	return l.ensureCopy(request.Path, state)
}

// ensureCopy writes a whole copy of a database, unless the present process has done so for the present -wal.
func (l *FakeLitestream) ensureCopy(database string, state LitestreamState) (lastID uint64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isStopped {
		return 0, http.ErrServerClosed
	}

	last, salts := l.lastCopies[database], saltsOf(database)
	isCurrent := last.restarts == state.Restarts && last.salts == salts
	if _, err := os.Stat(LTX{ID: last.id}.Path(database)); err == nil && isCurrent {
		return last.id, nil
	}

	whole := LTX{ID: last.id + 1, MadeAt: state.StartedAt().Add(time.Second), Pages: []uint32{1}, FilePages: 1}
	whole.Salts = salts
	whole.End = int64(state.Restarts) // Two processes never make the same file.
	l.lastCopies[database] = fakeCopy{id: whole.ID, restarts: state.Restarts, salts: salts}
	return whole.ID, whole.Write(database)
}

// saltsOf returns the salts in the header of a database's -wal, or zeros.
func saltsOf(database string) [2]uint32 {
	var salts [8]byte
	if wal, err := os.Open(database + "-wal"); err == nil {
		_, _ = wal.ReadAt(salts[:], 16)
		_ = wal.Close()
	}
	return [2]uint32{binary.BigEndian.Uint32(salts[:]), binary.BigEndian.Uint32(salts[4:])}
}

// LTX describes a file in Litestream's folder, without the contents of its pages.
type LTX struct {
	ID         uint64
	MadeAt     time.Time
	Salts      [2]uint32
	Start, End int64 // in the -wal

	Pages                []uint32
	PageBytes, FilePages uint32
}

// Path returns where Litestream keeps the file.
func (l LTX) Path(database string) string {
	folder := "." + filepath.Base(database) + "-litestream"
	return filepath.Join(filepath.Dir(database), folder, "ltx", "0", fmt.Sprintf("%016x-%016x.ltx", l.ID, l.ID))
}

// Write writes the file's header and its index of pages.
func (l LTX) Write(database string) error {
	content := make([]byte, 100)
	copy(content, "LTX1")
	binary.BigEndian.PutUint32(content[8:], l.PageBytes)
	binary.BigEndian.PutUint32(content[12:], l.FilePages)
	binary.BigEndian.PutUint64(content[32:], uint64(l.MadeAt.UnixMilli()))
	binary.BigEndian.PutUint64(content[48:], uint64(l.Start))
	binary.BigEndian.PutUint64(content[56:], uint64(l.End-l.Start))
	binary.BigEndian.PutUint32(content[64:], l.Salts[0])
	binary.BigEndian.PutUint32(content[68:], l.Salts[1])

	var index []byte
	for _, page := range l.Pages {
		index = append(binary.AppendUvarint(index, uint64(page)), 0, 0) // without an offset and a size
	}
	index = append(index, 0)
	content = binary.BigEndian.AppendUint64(append(content, index...), uint64(len(index)))
	content = append(content, make([]byte, 16)...) // the trailer

	if err := os.MkdirAll(filepath.Dir(l.Path(database)), 0o700); err != nil {
		return err
	}
	return os.WriteFile(l.Path(database), content, 0o600)
}
