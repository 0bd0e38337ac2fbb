package retention_test

import (
	"database/sql"
	"os"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/retention"
	"outlog/store"
)

// tablesIn returns the tables of which a table of statistics has rows.
func (f *logFixture) tablesIn(statistics string) []string {
	scan := func(rows *sql.Rows, name *string) error { return rows.Scan(name) }
	names, err := store.All(f.t.Context(), f.db.Reader(), scan, `SELECT DISTINCT tbl FROM `+statistics+` ORDER BY 1`)
	require.NoError(f.t, err)
	return names
}

// Of outlog's tables, only the counts of large ones stay. The application keeps all its statistics, and
// its prepared statements keep working.
func TestRepeatedOptimize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLogFixture(t)
		f.exec(`
			CREATE TABLE outlog_notes (text TEXT UNIQUE); INSERT INTO outlog_notes VALUES ('a');
			CREATE TABLE fleet_logs (text TEXT UNIQUE); INSERT INTO fleet_logs VALUES ('a')`)
		f.append(1000, 0)
		app := f.db.OpenSQL()
		defer app.Close()
		count, err := app.Prepare(`SELECT count(*) FROM outlog_notes WHERE text = ?`)
		require.NoError(t, err)
		defer count.Close()
		log, pass := f.startLoop(retention.LoopOptions{InboxWindow: -1, HistoryAge: -1})

		for _, analysis := range []string{`PRAGMA optimize=0x10002`, `PRAGMA optimize=0x10002`, `ANALYZE`} {
			_, err := app.Exec(analysis)
			require.NoError(t, err)
			require.Contains(t, f.tablesIn("sqlite_stat1"), "outlog_aggregates")

			pass(time.Minute)

			require.Equal(t, []string{"fleet_logs", "outbox", "outlog_notes"}, f.tablesIn("sqlite_stat1"))
			require.Equal(t, []string{"fleet_logs", "outlog_notes"}, f.tablesIn("sqlite_stat4"))
			var notes int
			require.NoError(t, count.QueryRow("a").Scan(&notes))
			require.Equal(t, 1, notes)

			writes := f.writeCount()
			pass(2 * time.Minute)
			require.Equal(t, writes, f.writeCount(), "one write for each analysis")
		}
		require.Empty(t, log.String())
	})
}

func TestFailureToDropStatisticsIsOnlyLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLogFixture(t)
		f.append(10, 2*day)
		f.exec(`ANALYZE; CREATE VIEW outlog_reload_statistics AS SELECT 'in the way'`)
		log, pass := f.startLoop(retention.LoopOptions{Options: olderThan(day), InboxWindow: -1, HistoryAge: -1})

		pass(2 * time.Minute)

		require.Zero(t, f.eventCount())
		since, _ := f.pruning.Outage()
		require.Zero(t, since)
		require.Len(t, regexp.MustCompile("could not delete the statistics").FindAllString(log.String(), -1), 1)
	})
}

func TestStatisticsOfEveryOwnTableAreDropped(t *testing.T) {
	ownTable := regexp.MustCompile(`(?m)^CREATE TABLE ((?:outbox|outlog_|fleet_)\w*)`)
	for _, path := range []string{
		"../../../schema.sql", "../../../store/schema.sql",
		"../../fleet/subscription/schema.sql", "../../fleet/headquarters/schema.sql",
	} {
		schema, err := os.ReadFile(path)
		require.NoError(t, err)

		tables := ownTable.FindAllStringSubmatch(string(schema), -1)
		require.NotEmpty(t, tables)
		for _, table := range tables {
			require.Contains(t, parked.IsOwnTable, "'"+table[1]+"'")
		}
	}
}
