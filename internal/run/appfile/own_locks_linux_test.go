package appfile_test

import (
	"context"
	"database/sql"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// beginOwnRead opens a read transaction in the test's process, as a backup does.
func (fixture *appFixture) beginOwnRead() (end func()) {
	endUse := platform.UseDatabase(platform.RealPath(fixture.path))
	db, err := sql.Open("sqlite", platform.FileURI(fixture.path)+"?mode=ro")
	require.NoError(fixture.t, err)
	db.SetMaxOpenConns(1)
	_, err = db.Exec(`BEGIN; SELECT count(*) FROM sqlite_schema`)
	require.NoError(fixture.t, err)

	return func() {
		require.NoError(fixture.t, db.Close())
		endUse()
	}
}

// isReadLocked reports whether another process's read keeps the application from emptying the -wal.
func (a *application) isReadLocked() bool {
	return a.exec(`PRAGMA busy_timeout = 0`, `PRAGMA wal_checkpoint(TRUNCATE)`) != "[(0, 0, 0)]"
}

func TestOwnReadKeepsItsLock(t *testing.T) {
	t.Parallel()
	steps := map[string]func(*testing.T, *appFixture, *appfile.File){
		"an import": func(t *testing.T, _ *appFixture, file *appfile.File) {
			_, err := file.Follow(t.Context(), 1)
			require.NoError(t, err)
		},
		"a removal": func(t *testing.T, _ *appFixture, file *appfile.File) {
			batch, err := file.Follow(t.Context(), 1)
			require.NoError(t, err)
			_, _, err = file.Remove(t.Context(), []intake.RowRef{batch.Rows[0].Ref()})
			require.ErrorIs(t, err, appfile.ErrFileInUse)
		},
		"closing the file": func(t *testing.T, _ *appFixture, file *appfile.File) { require.NoError(t, file.Close()) },
		"a second reader": func(t *testing.T, fixture *appFixture, _ *appfile.File) {
			other := fixture.newFile(appfile.Options{Trim: true})
			_, err := other.Find(t.Context(), nil)
			require.NoError(t, err)
			require.NoError(t, other.Close())
		},
		"a copy of the bytes": func(t *testing.T, fixture *appFixture, _ *appfile.File) {
			require.NoError(t, fixture.newFile(appfile.Options{}).CopyTo(t.Context(), filepath.Join(t.TempDir(), "copy.db")))
		},
		"a look at the header": func(t *testing.T, fixture *appFixture, _ *appfile.File) {
			require.False(t, platform.IsBackup(fixture.path))
			require.True(t, sqlitefile.IsInUse(fixture.path))
		},
	}

	for name, step := range steps {
		t.Run(name, func(t *testing.T) {
			fixture := newAppFixture(t)
			fixture.disconnect()
			app := fixture.startApplication("")
			app.exec(insertOf("1"))
			file := fixture.newFile(appfile.Options{})
			defer file.Close()
			_, err := file.Follow(t.Context(), 1)
			require.NoError(t, err)
			endRead := fixture.beginOwnRead()
			app.exec(insertOf("2"))

			step(t, fixture, file)

			require.True(t, app.isReadLocked())
			endRead()
			require.False(t, app.isReadLocked())
		})
	}
}

// busyBank moves money between two tables at both ends of a large file, and adds an event each time. With the
// argument "reconnect", it opens a connection for each transfer.
const busyBank = `
import sqlite3, sys
db = None
while True:
    db = db or sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
    db.executescript("""
        PRAGMA synchronous = off; BEGIN IMMEDIATE;
        UPDATE payer SET balance = balance - 1; UPDATE payee SET balance = balance + 1;
        INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('transfer', 1, 'Paid', '{}');
        COMMIT; PRAGMA wal_checkpoint(PASSIVE)""")
    if sys.argv[2] == "reconnect":
        db.close()
        db = None
`

// The application commits and checkpoints, while outlog imports, deletes rows, and reads a table as a capture does.
func TestCopyDuringImports(t *testing.T) {
	testkit.OnlyInCI(t)
	testkit.NeedsPrograms(t, "python3")
	const bankSchema = `
		CREATE TABLE payer (balance); INSERT INTO payer VALUES (0);
		CREATE TABLE scans (image); INSERT INTO scans VALUES (zeroblob(20000000));
		CREATE TABLE payee (balance); INSERT INTO payee VALUES (0)`

	for _, connection := range []string{"stay", "reconnect"} {
		t.Run(connection, func(t *testing.T) {
			fixture := newAppFixture(t, ddl, bankSchema)
			fixture.disconnect()
			file := fixture.newFile(appfile.Options{})
			in, err := intake.New(fixture.db, fixture.log.Engine(), file, intake.Options{From: intake.Beginning})
			require.NoError(t, err)
			fixture.run(in)

			ctx, stop := context.WithCancel(t.Context())
			bank := exec.CommandContext(ctx, "python3", "-c", busyBank, fixture.path, connection)
			require.NoError(t, bank.Start())
			captureEnded := make(chan struct{})
			go func() {
				defer close(captureEnded)
				readBalancesUntil(ctx, file.Reader())
			}()
			defer func() {
				stop()
				_ = bank.Wait()
				<-captureEnded
			}()

			for i := range testkit.Sized(4, 20) {
				imported := in.Status().Imported
				fixture.eventually(func() bool { return in.Status().Imported > imported }, "the import continues")
				path := filepath.Join(t.TempDir(), fmt.Sprint(i, ".db"))

				require.NoError(t, file.CopyTo(ctx, path))

				copied, err := sql.Open("sqlite", path)
				require.NoError(t, err)
				var sum int
				require.NoError(t, copied.QueryRow(`SELECT payer.balance + payee.balance FROM payer, payee`).Scan(&sum))
				require.NoError(t, copied.Close())
				require.Zero(t, sum, "the copy has half of a transaction")
			}
		})
	}
}

func readBalancesUntil(ctx context.Context, reader *appfile.Reader) {
	for retry.Sleep(ctx, 2*time.Millisecond) {
		_ = reader.Read(ctx, func(ctx context.Context, snapshot appfile.Snapshot) error { // A busy file may refuse it.
			return snapshot.QueryRowContext(ctx, `SELECT balance FROM payer`).Scan(new(int))
		})
	}
}
