//go:build unix

// Package litestream tests outlog next to the real Litestream, whose version go.mod pins. Each replica is a
// directory, so no test uses the network.
package litestream

import (
	"bytes"
	"cmp"
	"database/sql"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"outlog/internal/dev/testkit"
)

// These are the paths of the two programs.
var outlogProgram, litestreamProgram string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "outlog-litestream")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	outlogProgram = filepath.Join(dir, "outlog")
	goCommand("-C", "../../..", "build", "-o", outlogProgram, ".")
	litestreamProgram = goCommand("tool", "-n", "litestream")
	m.Run()
}

func goCommand(args ...string) (output string) {
	command := exec.Command("go", args...)
	command.Stderr = os.Stderr
	text, err := command.Output()
	if err != nil {
		log.Fatalf("go %v: %v", args, err)
	}
	return strings.TrimSpace(string(text))
}

// eventually waits until a condition holds.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(testkit.Limit); !holds(); time.Sleep(20 * time.Millisecond) {
		require.True(t, time.Now().Before(deadline), "waited in vain until %s", what)
	}
}

// process is a running program, with all processes that it starts.
type process struct {
	pid    int
	exited chan struct{}
}

// startProcess runs a program in a directory until the test ends. A test that fails shows its output.
func startProcess(t *testing.T, dir string, args ...string) *process {
	t.Helper()
	output, err := os.Create(filepath.Join(t.TempDir(), "output"))
	require.NoError(t, err)
	defer output.Close()

	command := exec.Command(args[0], args[1:]...)
	command.Dir = dir
	command.Stdout = output
	command.Stderr = output
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	require.NoError(t, command.Start())

	p := &process{pid: command.Process.Pid, exited: make(chan struct{})}
	go func() {
		_ = command.Wait()
		close(p.exited)
	}()
	t.Cleanup(func() {
		p.kill()
		if text, _ := os.ReadFile(output.Name()); t.Failed() {
			t.Logf("%s:\n%s", args, text[max(0, len(text)-3000):])
		}
	})
	return p
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func (p *process) kill() {
	if !p.hasExited() {
		_ = syscall.Kill(-p.pid, syscall.SIGKILL)
	}
	<-p.exited
}

func (p *process) stop(t *testing.T) {
	t.Helper()
	require.NoError(t, syscall.Kill(p.pid, syscall.SIGTERM))
	testkit.Receive(t, p.exited)
}

// bucket has the replicas, and outlives the machines. Each replica is behind a link, which a fault redirects.
type bucket string

func newBucket(t *testing.T) bucket {
	b := bucket(t.TempDir())
	for _, file := range []string{appFile, logFile} {
		require.NoError(t, os.Mkdir(b.link(file)+".data", 0o700))
		b.repair(t, file)
	}
	return b
}

func (b bucket) link(file string) string { return filepath.Join(string(b), filepath.Base(file)) }

func (b bucket) url(file string) string { return "file://" + b.link(file) + "/replica" }

// cutOff makes all uploads of a file fail.
func (b bucket) cutOff(t *testing.T, file string) { b.redirect(t, file, os.DevNull) }

func (b bucket) repair(t *testing.T, file string) { b.redirect(t, file, b.link(file)+".data") }

func (b bucket) redirect(t *testing.T, file, target string) {
	require.NoError(t, os.Symlink(target, b.link(file)+".new"))
	require.NoError(t, os.Rename(b.link(file)+".new", b.link(file)))
}

// These are the databases in a machine's directory.
const (
	appFile = "app.db"
	logFile = "app.db.outlog/outlog.db"
)

// machine is a directory whose databases Litestream replicates.
type machine struct {
	dir, socket string
	bucket      bucket
	files       []string

	monitorInterval time.Duration // how often Litestream copies a WAL by itself; 0 for its default
}

func newMachine(t *testing.T, b bucket, files ...string) *machine {
	m := &machine{dir: testkit.RealTempDir(t), socket: testkit.SocketPath(t), bucket: b, files: files}
	require.NoError(t, os.Mkdir(filepath.Dir(m.path(logFile)), 0o700))
	return m
}

func (m *machine) path(file string) string { return filepath.Join(m.dir, file) }

func (m *machine) write(t *testing.T, file, text string) {
	require.NoError(t, os.WriteFile(m.path(file), []byte(text), 0o600))
}

// run runs a short command in the machine's directory, and returns all its output.
func (m *machine) run(args ...string) (string, error) {
	command := exec.Command(args[0], args[1:]...)
	command.Dir = m.dir
	output, err := command.CombinedOutput()
	return string(bytes.TrimSpace(output)), err
}

func (m *machine) mustRun(t *testing.T, args ...string) string {
	t.Helper()
	output, err := m.run(args...)
	require.NoError(t, err, output)
	return output
}

// restore puts the newest state of each replica in its file's place, if the replica has one.
func (m *machine) restore(t *testing.T) {
	t.Helper()
	for _, file := range m.files {
		m.bucket.repair(t, file)
		m.mustRun(t, litestreamProgram, "restore", "-if-replica-exists", "-o", file, m.bucket.url(file))
	}
}

func (m *machine) startLitestream(t *testing.T) *process {
	config := fmt.Sprintf("socket: { enabled: true, path: %q }\ndbs:\n", m.socket)
	for _, file := range m.files {
		config += fmt.Sprintf("  - { path: %q, monitor-interval: %v, replica: { url: %q } }\n",
			m.path(file), cmp.Or(m.monitorInterval, time.Second), m.bucket.url(file))
	}
	m.write(t, "litestream.yml", config)
	return startProcess(t, m.dir, litestreamProgram, "replicate", "-config", "litestream.yml")
}

// openDatabase opens a file as an application would.
func openDatabase(t *testing.T, path string) *sql.DB {
	db, err := sql.Open("sqlite", path+"?_pragma=busy_timeout(30000)&_pragma=journal_mode(wal)&_pragma=synchronous(normal)")
	require.NoError(t, err)
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// queryMap returns the rows of a query whose columns are a text and a number.
func queryMap(t *testing.T, db *sql.DB, query string) map[string]int64 {
	t.Helper()
	rows, err := db.Query(query)
	require.NoError(t, err)
	defer rows.Close()

	values := map[string]int64{}
	for rows.Next() {
		var key string
		var value int64
		require.NoError(t, rows.Scan(&key, &value))
		values[key] = value
	}
	require.NoError(t, rows.Err())
	return values
}

func count(t *testing.T, db *sql.DB, from string) (n int) {
	t.Helper()
	require.NoError(t, db.QueryRow("SELECT count(*) FROM "+from).Scan(&n))
	return n
}
