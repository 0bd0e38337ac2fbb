package appfile_test

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// backUp returns the content of another file in WAL mode, whose outbox table has 7 rows.
func (fixture *appFixture) backUp() []byte {
	other := newAppFixture(fixture.t)
	for range 7 {
		other.insertEvent(7, `{}`)
	}
	other.disconnect()
	return contentOf(fixture.t, other.path)
}

func contentOf(t *testing.T, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return content
}

// replacements are the ways to put a backup in place of a file.
var replacements = map[string]func(t *testing.T, path string, backup []byte){
	"rename": func(t *testing.T, path string, backup []byte) {
		require.NoError(t, os.WriteFile(path+".new", backup, 0o600))
		require.NoError(t, os.Rename(path+".new", path))
	},
	"copy": func(t *testing.T, path string, backup []byte) {
		require.NoError(t, os.WriteFile(path, backup, 0o600))
	},
	"delete and create": func(t *testing.T, path string, backup []byte) {
		require.NoError(t, os.Remove(path))
		require.NoError(t, os.WriteFile(path, backup, 0o600))
	},
}

// duringARead runs do while a read has the file open. It returns the read's result, which is the
// number of rows in the outbox table.
func duringARead(t *testing.T, f *appfile.File, do func()) (rows int, err error) {
	do = sync.OnceFunc(do)
	err = f.Reader().Read(t.Context(), func(ctx context.Context, at appfile.Snapshot) error {
		err := at.QueryRowContext(ctx, `SELECT count(*) FROM outbox`).Scan(&rows)
		do()
		return err
	})
	return rows, err
}

// TestCloseAfterAUse: right after any use of the file, the application's close is the last one, and
// removes the -wal.
func TestCloseAfterAUse(t *testing.T) {
	t.Parallel()
	uses := map[string]func(*testing.T, *appfile.File){
		"follow": func(t *testing.T, f *appfile.File) {
			_, err := f.Follow(t.Context(), 1)
			require.NoError(t, err)
		},
		"find": func(t *testing.T, f *appfile.File) {
			_, err := f.Find(t.Context(), []int64{1})
			require.NoError(t, err)
		},
		"another table": func(t *testing.T, f *appfile.File) {
			_, err := duringARead(t, f, func() {})
			require.NoError(t, err)
		},
		"a failed read": func(t *testing.T, f *appfile.File) {
			err := f.Reader().Read(t.Context(), func(context.Context, appfile.Snapshot) error { return intake.ErrAbsent })
			require.ErrorIs(t, err, intake.ErrAbsent)
		},
		"remove": func(t *testing.T, f *appfile.File) {
			b, err := f.Read(t.Context(), 1)
			require.NoError(t, err)
			deleted, _, err := f.Remove(t.Context(), []intake.RowRef{b.Rows[0].Ref()})
			require.NoError(t, err)
			require.Equal(t, 1, deleted)
		},
	}
	for name, use := range uses {
		t.Run(name, func(t *testing.T) {
			fixture, app, f := followedFile(t)
			use(t, f)
			app.close()
			require.NoFileExists(t, fixture.path+"-wal")
		})
	}
}

// TestCloseDuringARead: the -wal that such a close leaves is in the file when the read returns.
func TestCloseDuringARead(t *testing.T) {
	t.Parallel()
	fixture, app, f := followedFile(t)
	_, err := duringARead(t, f, func() {
		app.close()
		require.FileExists(t, fixture.path+"-wal")
	})
	require.NoError(t, err)
	require.NoFileExists(t, fixture.path+"-wal")
	require.Equal(t, "[(2,)]", fixture.startApplication("").exec(`SELECT count(*) FROM outbox`))
}

// TestCloseThatEndsAfterARead: an application that still had its lock when the read ended, but
// leaves its -wal, is tidied up after at the next poll.
func TestCloseThatEndsAfterARead(t *testing.T) {
	t.Parallel()
	fixture, app, f := followedFile(t)
	app.kill()
	testkit.Receive(t, startWait(t, f))
	require.False(t, f.WaitedForIdlePoll())
	require.NoFileExists(t, fixture.path+"-wal")
}

// TestReplacedDuringARead: the old -wal is never moved into the new file.
func TestReplacedDuringARead(t *testing.T) {
	t.Parallel()
	for name, replace := range replacements {
		t.Run(name, func(t *testing.T) {
			fixture, app, f := followedFile(t)
			backup := fixture.backUp()
			_, err := duringARead(t, f, func() {
				app.close()
				replace(t, fixture.path, backup)
			})
			require.NoError(t, err)
			require.NoError(t, f.Close())
			require.Equal(t, backup, contentOf(t, fixture.path))
			require.FileExists(t, fixture.path+"-wal")
		})
	}
}

// TestRestoreAsAdvised: an application that also deletes the -wal and the -shm can use the new file
// while a read of the old one is still under way. That read is repeated.
func TestRestoreAsAdvised(t *testing.T) {
	t.Parallel()
	for name, replace := range replacements {
		t.Run(name, func(t *testing.T) {
			fixture, app, f := followedFile(t)
			backup := fixture.backUp()
			rows, err := duringARead(t, f, func() {
				app.close()
				replace(t, fixture.path, backup)
				require.NoError(t, os.Remove(fixture.path+"-wal"))
				require.NoError(t, os.Remove(fixture.path+"-shm"))
				app = fixture.startApplication("")
				app.exec(insertOf("1"))
			})
			require.NoError(t, err)
			require.Equal(t, 8, rows)
			require.NoError(t, f.Close())
			app.kill()
			app = fixture.startApplication("")
			require.Equal(t, "[('ok',)]", app.exec(`PRAGMA integrity_check`))
			require.Equal(t, "[(8,)]", app.exec(`SELECT count(*) FROM outbox`))
		})
	}
}

// hookContext is a context that runs a function when a removal asks it whether to continue.
type hookContext struct {
	context.Context
	do func()
}

func (b hookContext) Err() error {
	b.do()
	return b.Context.Err()
}

// TestReplacedDuringARemoval: no further transaction writes to a -wal that is by now another file's.
func TestReplacedDuringARemoval(t *testing.T) {
	t.Parallel()
	fixture, app, f := followedFile(t)
	backup := fixture.backUp()
	app.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200) INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', i, 'T', 1 FROM n`)
	b, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	var rows []intake.RowRef
	for _, row := range b.Rows {
		rows = append(rows, row.Ref())
	}
	replace := sync.OnceFunc(func() {
		app.close()
		replacements["rename"](t, fixture.path, backup)
	})
	deleted, _, err := f.Remove(hookContext{context.Background(), replace}, rows)
	require.ErrorContains(t, err, "was replaced")
	require.Equal(t, 100, deleted)

	// A write that begins now would open the new file, without proof for it.
	require.ErrorContains(t, f.RemoveInRollbackMode(t.Context(), rows), "was replaced")
	require.Equal(t, backup, contentOf(t, fixture.path))
}

// TestReadAfterAClose: a read that follows the application's close takes no lock and creates no
// file, so it cannot disturb the next request or a restore.
func TestReadAfterAClose(t *testing.T) {
	t.Parallel()
	fixture, app, f := followedFile(t)
	app.close()
	now := time.Now() // the process may have taken long to end
	require.NoError(t, os.Chtimes(fixture.path, now, now))
	rows, err := duringARead(t, f, func() { require.NoFileExists(t, fixture.path+"-shm") })
	require.NoError(t, err)
	require.Equal(t, 2, rows)
}

// TestCooldownAfterARead: on a busy file, the connection is closed for most of the time.
func TestCooldownAfterARead(t *testing.T) {
	t.Parallel()
	const read = 20 * time.Millisecond
	_, app, f := followedFile(t)
	reader := f.Reader()
	defer reader.Close()
	var ended time.Time
	require.NoError(t, reader.Follow(t.Context(), func(context.Context, appfile.Snapshot) error {
		app.exec(insertOf("1"))
		time.Sleep(read)
		ended = time.Now()
		return nil
	}))
	reader.Wait(t.Context(), nil)
	require.GreaterOrEqual(t, time.Since(ended), 4*read)
	require.False(t, reader.WaitedForIdlePoll())
}
