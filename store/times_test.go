package store_test

import (
	"database/sql"
	"testing"
	"testing/fstest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// storesSQLiteTimes opens a file, and reports whether date() understands the times that it binds.
func storesSQLiteTimes(t *testing.T, opts store.Options) bool {
	const query = `SELECT date(?) IS NOT NULL`

	db := mustOpen(t, opts)
	defer db.Close()
	pool := db.OpenSQL()
	defer pool.Close()

	var byWriter, byPool, byReader bool
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		return tx.QueryRowContext(t.Context(), query, time.Now()).Scan(&byWriter)
	}))
	require.NoError(t, pool.QueryRow(query, time.Now()).Scan(&byPool))
	require.NoError(t, db.Reader().QueryRow(query, time.Now()).Scan(&byReader))
	require.Equal(t, byWriter, byPool)
	require.Equal(t, byWriter, byReader)
	return byWriter
}

// createWithoutLog returns the path of a file that the application has created.
func createWithoutLog(t *testing.T) string {
	path := tempPath(t)
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	mustExec(t, db, `CREATE TABLE visits (at DATETIME, note TEXT)`)
	require.NoError(t, db.Close())
	return path
}

func TestFileKeepsItsFormOfTimes(t *testing.T) {
	t.Run("a new file has SQLite's", func(t *testing.T) {
		path := tempPath(t)

		require.True(t, storesSQLiteTimes(t, store.Options{Path: path}))
		require.True(t, storesSQLiteTimes(t, store.Options{Path: path}), "at the next start")
		require.True(t, storesSQLiteTimes(t, store.Options{Path: path, NoMigrate: true}), "in another program")
	})

	t.Run("also if its first start has failed", func(t *testing.T) {
		path := tempPath(t)
		broken := fstest.MapFS{"1_a.sql": {Data: []byte("-- +goose Up\nCREATE TABEL a (n);")}}
		_, err := store.Open(t.Context(), store.Options{Path: path, Migrations: appMigrations(broken)})
		require.Error(t, err)

		require.True(t, storesSQLiteTimes(t, store.Options{Path: path}))
	})

	t.Run("an existing file has the driver's until a start has SQLiteTimes", func(t *testing.T) {
		path := createWithoutLog(t)

		require.False(t, storesSQLiteTimes(t, store.Options{Path: path}))
		require.False(t, storesSQLiteTimes(t, store.Options{Path: path}), "at the next start")
		require.True(t, storesSQLiteTimes(t, store.Options{Path: path, SQLiteTimes: true}))
		require.True(t, storesSQLiteTimes(t, store.Options{Path: path, NoMigrate: true}), "in another program")
	})
}

func TestZoneOfStoredTimes(t *testing.T) {
	noon := time.Date(2027, 3, 1, 12, 0, 0, 0, time.FixedZone("CET", 3600))
	const inUTC, inOwnZone = "2027-03-01 11:00:00+00:00", "2027-03-01 12:00:00+01:00"
	storedText := func(opts store.Options) (text string) {
		db := mustOpen(t, opts)
		defer db.Close()
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			return tx.QueryRowContext(t.Context(), `SELECT ?`, noon).Scan(&text)
		}))
		return text
	}

	created := tempPath(t)
	require.Equal(t, inUTC, storedText(store.Options{Path: created}))
	require.Equal(t, inUTC, storedText(store.Options{Path: created, SQLiteTimes: true}), "at the next start")

	existing := createWithoutLog(t)
	require.Equal(t, inOwnZone, storedText(store.Options{Path: existing, SQLiteTimes: true}), "next to the times of an existing file")
}

func TestDriversTimesCanBeScanned(t *testing.T) {
	db := openWithTable(t, store.Options{Path: createWithoutLog(t)})

	for _, zone := range []*time.Location{time.UTC, time.FixedZone("", 2*3600), time.FixedZone("UTC-5:30", -330*60)} {
		at := time.Date(2027, 3, 1, 12, 0, 0, 5, zone)
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `DELETE FROM visits; INSERT INTO visits VALUES (?1, ?1)`, at)
			return err
		}))

		require.WithinDuration(t, at, queryValue[time.Time](t, db.Reader(), `SELECT at FROM visits`), 0)
		require.Equal(t, at.String(), queryValue[string](t, db.Reader(), `SELECT note FROM visits`), "other columns stay text")
	}
}
