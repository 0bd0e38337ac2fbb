package appfile_test

import (
	"context"
	"database/sql"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/sqlitefile"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
)

// Each account fills a page, so a torn copy has a sum other than zero.
const accountsSchema = `
	CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER, padding BLOB);
	WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
	INSERT INTO accounts SELECT i, 0, zeroblob(3000) FROM n`

// transferUntil moves money in bursts until ctx ends. It has no busy timeout, so any lock of outlog fails it.
func transferUntil(ctx context.Context, path string, random *rand.Rand) error {
	pragmas := "?_pragma=synchronous(0)"
	if runtime.GOOS == "windows" {
		pragmas += "&_pragma=busy_timeout(5000)" // platforms.md requires it there.
	}
	db, err := sql.Open("sqlite", "file:"+path+pragmas)
	if err != nil {
		return err
	}
	defer db.Close()
	db.SetMaxOpenConns(1)

	for ctx.Err() == nil {
		_, err := db.Exec(`BEGIN IMMEDIATE;
			UPDATE accounts SET balance = balance - 1 WHERE id = ?1;
			UPDATE accounts SET balance = balance + 1 WHERE id = ?2;
			COMMIT`, 1+random.IntN(500), 1+random.IntN(500))
		if err != nil {
			return err
		}
		if random.IntN(200) == 0 {
			time.Sleep(50 * time.Millisecond)
		}
	}
	return nil
}

func TestCopyDuringWrites(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)

	for _, journalMode := range []string{"wal", "delete"} {
		t.Run(journalMode, func(t *testing.T) {
			fixture := newAppFixture(t, ddl, accountsSchema, "PRAGMA journal_mode = "+journalMode)
			file := fixture.newFile(appfile.Options{})
			require.NoError(t, file.Sync()) // This opens it.
			defer file.Close()

			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			writeErr := make(chan error, 1)
			random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
			go func() { writeErr <- transferUntil(ctx, fixture.path, random) }()

			for range testkit.Sized(5, 20) {
				path := filepath.Join(t.TempDir(), "copy.db")
				require.NoError(t, file.CopyTo(ctx, path))

				copied, err := sql.Open("sqlite", path)
				require.NoError(t, err)
				var sum int
				var copiedMode string
				err = copied.QueryRow(`SELECT sum(balance), journal_mode FROM accounts, pragma_journal_mode`).Scan(&sum, &copiedMode)
				require.NoError(t, err)
				require.NoError(t, copied.Close())
				require.Zero(t, sum, "the copy has half of a transaction")
				require.Equal(t, journalMode, copiedMode)
			}

			stop()
			require.NoError(t, testkit.Receive(t, writeErr))
		})
	}
}

func TestIsInUse(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	fixture := newAppFixture(t)
	require.True(t, sqlitefile.IsInUse(fixture.path))

	fixture.disconnect()

	require.False(t, sqlitefile.IsInUse(fixture.path))
	require.False(t, sqlitefile.IsInUse(fixture.path+".missing"))
}
