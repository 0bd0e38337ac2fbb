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

// Commands must be able to read a database that an older service owns, and only that service may
// migrate it. So that queries can be written for a single schema, read-only connections emulate
// the current one. An empty temporary table replaces each missing table, and a temporary view adds
// missing columns with their default values.
//
// Writers see the real schema. The table outbox is never emulated, because users' programs query
// it.

// compatConnLifetime is how long a connection with an emulated schema is reused. It is short,
// because the service may migrate the database at any time.
const compatConnLifetime = time.Second

// createTablePattern matches one of outlog's CREATE TABLE statements, and captures the table's name
// and its definition.
var createTablePattern = regexp.MustCompile(`(?ms)^CREATE TABLE (outlog_\w+) (\(.*?\) STRICT[^;]*);`)

// wasFailingSQL is the condition that migration 3 uses to fill two new columns of outlog_parked.
const wasFailingSQL = `state <> 'dead' AND attempts > 0 OR state = 'delayed' AND next_attempt_at IS NULL`

// derivedColumns replaces the defaults of those columns with the values that the migration
// computes.
var derivedColumns = strings.NewReplacer(
	`0 AS failing_since`, `iif(`+wasFailingSQL+`, parked_at, 0) AS failing_since`,
	`'' AS cause`, `iif(`+wasFailingSQL+`, 'failed', '') AS cause`)

// compatSchema is the state of a connection that emulates the current schema.
type compatSchema struct {
	createdAt  time.Time
	indexHints *regexp.Regexp // It matches the INDEXED BY clauses for the emulated tables.
}

// removeIndexHints removes a query's INDEXED BY clauses for emulated tables, which have no indexes.
// If s is nil, the query is unchanged.
func (s *compatSchema) removeIndexHints(query string) string {
	if s == nil {
		return query
	}
	return s.indexHints.ReplaceAllString(query, "")
}

// isOutdated reports whether the connection should be replaced. s may be nil.
func (s *compatSchema) isOutdated() bool {
	return s != nil && time.Since(s.createdAt) > compatConnLifetime
}

// emulateCurrentSchema emulates each table that a pending migration would create or change. It does
// nothing if the database is up to date.
func (c *conn) emulateCurrentSchema(ctx context.Context) error {
	version, err := c.queryText(ctx, `SELECT coalesce(max(version_id), 0) FROM `+coreTable+` WHERE is_applied`)
	if sqlcode.Of(err) == sqlite3.SQLITE_ERROR {
		return nil // The database has no event log, which checkSchema reports.
	}
	if err != nil {
		return err
	}

	pendingSQL, err := pendingMigrationSQL(version)
	if err != nil {
		return err
	}
	if pendingSQL == "" {
		return nil
	}

	currentSchema, err := concatMigrations("migrations/"+squashedDir, func(int64) bool { return true })
	if err != nil {
		return err
	}

	// query_only also forbids temporary tables.
	if err := c.execInternal("PRAGMA query_only = 0"); err != nil {
		return err
	}
	var emulatedTables []string
	for _, match := range createTablePattern.FindAllStringSubmatch(currentSchema, -1) {
		name := match[1]
		definition := strings.ReplaceAll(match[2], " AUTOINCREMENT", "")
		willChange := strings.Contains(pendingSQL, " TABLE "+name+" ")
		if !willChange {
			continue
		}

		// A table that is both dropped and created is only being rebuilt.
		isNew := strings.Contains(pendingSQL, "CREATE TABLE "+name+" ") &&
			!strings.Contains(pendingSQL, "DROP TABLE "+name+";")
		if err := c.emulateTable(ctx, name, definition, isNew); err != nil {
			return fmt.Errorf("emulate the current schema of %s: %w", name, err)
		}
		emulatedTables = append(emulatedTables, name)
	}

	c.compat = &compatSchema{
		createdAt:  time.Now(),
		indexHints: regexp.MustCompile(`INDEXED BY (` + strings.Join(emulatedTables, "|") + `)_\w+`),
	}
	return c.execInternal("PRAGMA query_only = 1")
}

// emulateTable makes a table appear to have the given definition. A new table becomes an empty
// temporary table. An existing table is hidden by a temporary view that adds the missing columns.
func (c *conn) emulateTable(ctx context.Context, name, definition string, isNew bool) error {
	if err := c.execInternal("CREATE TEMP TABLE " + name + " " + definition); err != nil {
		return err
	}
	if isNew {
		return nil
	}

	// Compare the two tables, and build ", <default> AS <name>" for each missing column.
	missingColumns, err := c.queryText(ctx, fmt.Sprintf(`
		SELECT coalesce(group_concat(', ' || coalesce(dflt_value, 'NULL') || ' AS ' || name, ''), '')
		FROM pragma_table_info('%s', 'temp')
		WHERE name NOT IN (SELECT name FROM pragma_table_info('%[1]s', 'main'))`, name))
	if err != nil {
		return err
	}

	return c.execInternal(fmt.Sprintf(`DROP TABLE temp.%s; CREATE TEMP VIEW %[1]s AS SELECT *%s FROM main.%[1]s`,
		name, derivedColumns.Replace(missingColumns)))
}

// pendingMigrationSQL returns the SQL of the event log's migrations after a version. It returns ""
// for version 0, which means that the first migration has not finished.
func pendingMigrationSQL(version string) (string, error) {
	dbVersion, err := strconv.ParseInt(version, 10, 64)
	if err != nil {
		return "", err
	}
	return concatMigrations("migrations", func(v int64) bool { return dbVersion > 0 && v > dbVersion })
}

// concatMigrations returns the SQL of the embedded migrations in dir whose versions include
// accepts.
func concatMigrations(dir string, include func(version int64) bool) (string, error) {
	names, err := fs.Glob(coreFiles, dir+"/*.sql")
	if err != nil {
		return "", err
	}

	var script strings.Builder
	for _, name := range names {
		version, err := goose.NumericComponent(name)
		if err != nil {
			return "", err
		}
		if !include(version) {
			continue
		}

		text, err := coreFiles.ReadFile(name)
		if err != nil {
			return "", err
		}
		script.Write(text)
	}
	return script.String(), nil
}
