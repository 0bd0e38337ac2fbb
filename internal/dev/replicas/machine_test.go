//go:build unix

// Package replicas lets machines die, and restores their replica with outlog and with the stock Litestream, whose
// version go.mod pins. No test leaves loopback.
package replicas

import (
	"bytes"
	"crypto/sha256"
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

	"outlog/internal/base/sqlcode"
	"outlog/internal/dev/testkit"
)

// These are the paths of the two programs.
var outlogProgram, litestreamProgram string

func TestMain(m *testing.M) {
	if role := os.Getenv(roleVariable); role != "" {
		if err := roles[role](os.Args[1:]); err != nil {
			log.Fatal(err)
		}
		return
	}

	useOnlyTestKeys()
	testkit.Overlap()
	dir, err := os.MkdirTemp("", "outlog-replicas")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	outlogProgram = filepath.Join(dir, "outlog")
	goCommand("-C", "../../..", "build", "-o", outlogProgram, ".")
	litestreamProgram = goCommand("tool", "-n", "litestream")
	m.Run()
}

// useOnlyTestKeys keeps the clients of S3 from using this machine's settings, and from asking for credentials.
func useOnlyTestKeys() {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") || strings.HasPrefix(name, "LITESTREAM_") {
			_ = os.Unsetenv(name)
		}
	}

	for name, value := range map[string]string{
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": s3Key, "AWS_SECRET_ACCESS_KEY": s3Secret,
		"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		if err := os.Setenv(name, value); err != nil {
			log.Fatal(err)
		}
	}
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

// These are the databases in a machine's directory.
const (
	appFile = "app.db"
	logFile = "app.db.outlog/outlog.db"
)

// machine is a directory with the databases of one replica.
type machine struct {
	dir    string
	bucket bucket
}

func newMachine(t *testing.T, b bucket) *machine {
	return &machine{dir: testkit.RealTempDir(t), bucket: b}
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

// newSuccessor returns a new machine that has restored a dead one's replica.
func (m *machine) newSuccessor(t *testing.T) *machine {
	t.Helper()
	successor := newMachine(t, m.bucket)
	successor.restoreFrom(t, m)
	return successor
}

// restoreFrom recovers as the manual says: with the old machine's settings, or with a Go program's directory.
func (m *machine) restoreFrom(t *testing.T, old *machine, flags ...string) {
	t.Helper()
	m.bucket.repair(t)
	command := append([]string{outlogProgram, "restore", m.bucket.url(""), "--yes"}, flags...)

	settings, err := os.ReadFile(old.path("outlog.yaml"))
	if err == nil {
		m.write(t, "outlog.yaml", string(settings))
	} else {
		command = append(command, "--dir", filepath.Dir(logFile))
	}
	m.mustRun(t, command...)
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

// rowsOf returns a sum of the rows of each table of a database.
func rowsOf(t *testing.T, path string) map[string]string {
	t.Helper()
	db := openDatabase(t, path)
	defer db.Close()
	_, err := db.Exec(`BEGIN`)
	require.NoError(t, err)

	sums := map[string]string{}
	for table := range queryMap(t, db, `SELECT name, 1 FROM sqlite_schema WHERE type = 'table'`) {
		sums[table] = sumOfRows(t, db, table)
	}
	return sums
}

func sumOfRows(t *testing.T, db *sql.DB, table string) string {
	rows, err := db.Query(`SELECT * FROM ` + sqlcode.QuoteName(table))
	require.NoError(t, err)
	defer rows.Close()
	columns, err := rows.Columns()
	require.NoError(t, err)

	values := make([]any, len(columns))
	for i := range values {
		values[i] = new(sql.RawBytes)
	}
	sum := sha256.New()
	for rows.Next() {
		require.NoError(t, rows.Scan(values...))
		for _, value := range values {
			text := *value.(*sql.RawBytes)
			fmt.Fprintf(sum, "%d:%s", len(text), text)
		}
	}
	require.NoError(t, rows.Err())
	return string(sum.Sum(nil))
}
