//go:build unix

package replicas

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"outlog/internal/base/platform"
	"outlog/node"
	"outlog/outbox"
	"outlog/replica"
	"outlog/store"
)

// roleVariable makes the test binary play one of roles in its working directory, so that a test can kill it.
const roleVariable = "OUTLOG_TEST_ROLE"

var roles = map[string]func(args []string) error{
	"application": playApplication,
	"program":     playProgram,
	"recorded":    playRecordedMachine,
	"worker":      playWorker,
}

// roleCommand returns the command line of a role.
func roleCommand(role string, args ...string) []string {
	self, _ := os.Executable() // If that fails, so does the command.
	return append([]string{"env", roleVariable + "=" + role, self}, args...)
}

// whileLoaded calls order again and again, but only while a file exists.
func whileLoaded(ctx context.Context, loadFile string, order func()) {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		if platform.Exists(loadFile) {
			order()
		}
	}
}

// playApplication places orders next to `outlog run`. Its argument is the file of whileLoaded. Each order changes a
// row that no later one repairs, and fills the -wal, so that checkpoints are frequent.
func playApplication(args []string) error {
	db, err := sql.Open("sqlite", appFile+"?_pragma=busy_timeout(30000)&_pragma=synchronous(normal)&_txlock=immediate")
	if err != nil {
		return err
	}
	db.SetMaxOpenConns(1)

	whileLoaded(context.Background(), args[0], func() {
		tx, err := db.Begin()
		if err != nil {
			return // The disk is full.
		}
		defer tx.Rollback()
		if _, err := tx.Exec(insertOrder, rand.Text()); err == nil {
			_ = tx.Commit()
		}
	})
	return nil
}

const insertOrder = `
	CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY);
	CREATE TABLE IF NOT EXISTS photos (slot INTEGER PRIMARY KEY, photo BLOB);
	INSERT INTO orders VALUES (?1);
	REPLACE INTO photos VALUES (abs(random() % 30), randomblob(40000))`

// playProgram is a Go program that tells a URL of each order once the replica has it. Its arguments are the file of
// whileLoaded, the replica's address and that URL.
func playProgram(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	n, err := node.Open(ctx, node.Options{Dir: filepath.Dir(logFile), NoBroker: true, Replica: replica.At(args[1])})
	if err != nil {
		return err
	}

	go whileLoaded(ctx, args[0], func() {
		id := rand.Text()
		err := n.Update(ctx, func(tx *store.Tx) error {
			if _, err := tx.ExecContext(ctx, insertOrder, id); err != nil {
				return err
			}
			_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: id, Type: "Placed", Data: ""})
			return err
		})
		if err != nil {
			return
		}
		if n.WaitReplicated(ctx) == nil {
			_ = tellOfOrder(args[2], id) // The test has ended.
		}
	})
	return errors.Join(n.Run(ctx), n.Close())
}

// playWorker tells a URL of each event of the target worker. Its arguments are outlog's address and that URL.
func playWorker(args []string) error {
	s := &shop{machine: &machine{dir: "."}, address: args[0]}
	tell := func(e event) error { return tellOfOrder(args[1], e.AggregateID) }
	for {
		_ = s.pull(context.Background(), tell) // outlog may be down.
		time.Sleep(20 * time.Millisecond)
	}
}

func tellOfOrder(url, id string) error {
	response, err := http.Post(url, "application/json", strings.NewReader(fmt.Sprintf(`{"aggregate_id": %q}`, id)))
	if err != nil {
		return err
	}
	return response.Body.Close()
}

// playRecordedMachine fills an empty directory from another, and runs a shell script there until a file appears. It
// then kills all its processes. The arguments are the two directories, the script and that file.
func playRecordedMachine(args []string) error {
	from, dir, script, endFile := args[0], args[1], args[2], args[3]
	if err := copyDurably(from, dir); err != nil {
		return err
	}

	command := exec.Command("sh", "-c", script)
	command.Dir = dir
	command.Stderr = os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := command.Start(); err != nil {
		return err
	}

	for deadline := time.Now().Add(5 * time.Minute); !platform.Exists(endFile) && time.Now().Before(deadline); {
		time.Sleep(20 * time.Millisecond)
	}
	return syscall.Kill(-command.Process.Pid, syscall.SIGKILL)
}

// copyDurably uses only the system calls that a recording understands.
func copyDurably(from, to string) error {
	var folders []string
	err := fs.WalkDir(os.DirFS(from), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		path := filepath.Join(to, name)
		if entry.IsDir() {
			folders = append(folders, path)
			return os.MkdirAll(path, 0o700)
		}

		content, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return err
		}
		return errors.Join(os.WriteFile(path, content, 0o600), platform.SyncFile(path))
	})

	for _, folder := range folders {
		err = errors.Join(err, platform.SyncDir(folder))
	}
	return err
}
