package store

import (
	"context"
	"fmt"
	"io/fs"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pressly/goose/v3"
	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
)

// Commands also read a log that an older service owns, and that only its service may migrate. Their reading
// connections see it in today's format, so that queries are written for one schema: a temporary table stands
// in for each table that it lacks, and a temporary view adds the missing columns with their defaults.
// Writers see the log as it is. The table outbox is left alone, because users' programs query it.

// standInsLast is how long a connection with stand-ins is used again. The log may be migrated at any time.
const standInsLast = time.Second

// ownTable matches the definition of one of the log's tables.
var ownTable = regexp.MustCompile(`(?ms)^CREATE TABLE (outlog_\w+) (\(.*?\) STRICT[^;]*);`)

// wasFailing is the condition with which format 3 has filled two new columns of outlog_parked.
const wasFailing = `state <> 'dead' AND attempts > 0 OR state = 'delayed' AND next_attempt_at IS NULL`

var derivedColumns = strings.NewReplacer(
	`0 AS failing_since`, `iif(`+wasFailing+`, parked_at, 0) AS failing_since`,
	`'' AS cause`, `iif(`+wasFailing+`, 'failed', '') AS cause`)

// standIns describes the temporary objects of a connection to an older log.
type standIns struct {
	since time.Time
	hints *regexp.Regexp // matches INDEXED BY on one of them, which has no indexes
}

// adapt returns a query as it runs on the connection. s may be nil.
func (s *standIns) adapt(query string) string {
	if s == nil {
		return query
	}
	return s.hints.ReplaceAllString(query, "")
}

// isOutdated reports whether the connection should be replaced. s may be nil.
func (s *standIns) isOutdated() bool { return s != nil && time.Since(s.since) > standInsLast }

// showAsCurrent makes the stand-ins, if the log is of an older format.
func (k *conn) showAsCurrent(ctx context.Context) error {
	version, err := k.text(ctx, `SELECT coalesce(max(version_id), 0) FROM `+coreTable+` WHERE is_applied`)
	if sqlcode.Of(err) == sqlite3.SQLITE_ERROR { // the file has no log, which checkSchema reports
		return nil
	}
	if err != nil {
		return err
	}
	pending, err := pendingText(version)
	if err != nil {
		return err
	}
	if pending == "" {
		return nil
	}
	schema, err := textOf("migrations/"+squashed, func(int64) bool { return true })
	if err != nil {
		return err
	}
	if err := k.control("PRAGMA query_only = 0"); err != nil {
		return err
	}
	var names []string
	for _, m := range ownTable.FindAllStringSubmatch(schema, -1) {
		name, definition := m[1], strings.ReplaceAll(m[2], " AUTOINCREMENT", "")
		if !strings.Contains(pending, " TABLE "+name+" ") {
			continue
		}
		isNew := strings.Contains(pending, "CREATE TABLE "+name+" ") && !strings.Contains(pending, "DROP TABLE "+name+";")
		if err := k.standIn(ctx, name, definition, isNew); err != nil {
			return fmt.Errorf("show %s in today's format: %w", name, err)
		}
		names = append(names, name)
	}
	k.standIns = &standIns{time.Now(), regexp.MustCompile(`INDEXED BY (` + strings.Join(names, "|") + `)_\w+`)}
	return k.control("PRAGMA query_only = 1")
}

// standIn hides a table behind one with today's definition.
func (k *conn) standIn(ctx context.Context, name, definition string, isNew bool) error {
	if err := k.control("CREATE TEMP TABLE " + name + " " + definition); err != nil {
		return err
	}
	if isNew {
		return nil
	}
	added, err := k.text(ctx, fmt.Sprintf(`SELECT coalesce(group_concat(', ' || coalesce(dflt_value, 'NULL') || ' AS ' || name, ''), '')
		FROM pragma_table_info('%s', 'temp') WHERE name NOT IN (SELECT name FROM pragma_table_info('%[1]s', 'main'))`, name))
	if err != nil {
		return err
	}
	return k.control(fmt.Sprintf(`DROP TABLE temp.%s; CREATE TEMP VIEW %[1]s AS SELECT *%s FROM main.%[1]s`, name, derivedColumns.Replace(added)))
}

// pendingText returns the text of the log's migrations after a version. It is empty for a log whose first
// migration has not ended.
func pendingText(version string) (string, error) {
	ran, err := strconv.ParseInt(version, 10, 64)
	if err != nil {
		return "", err
	}
	return textOf("migrations", func(v int64) bool { return ran > 0 && v > ran })
}

// textOf joins those of the log's migrations in a folder whose versions are wanted.
func textOf(dir string, wanted func(version int64) bool) (string, error) {
	names, err := fs.Glob(coreFiles, dir+"/*.sql")
	if err != nil {
		return "", err
	}
	var all strings.Builder
	for _, name := range names {
		version, err := goose.NumericComponent(name)
		if err != nil {
			return "", err
		}
		if !wanted(version) {
			continue
		}
		text, err := coreFiles.ReadFile(name)
		if err != nil {
			return "", err
		}
		all.Write(text)
	}
	return all.String(), nil
}
