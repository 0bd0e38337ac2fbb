package capture

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
	"outlog/internal/run/appfile"
	"outlog/outbox"
	"outlog/store"
)

// lookup is an entry of Spec.Lookup, ready to run.
type lookup struct {
	name, query string
	parameters  []string // The captured column that is bound to each parameter.
	columns     []string // The columns of the result.
}

// prepareLookups validates the user's queries whose results are added to each event (the setting
// `lookup`), and returns them sorted by name.
func (r *tableReader) prepareLookups(ctx context.Context, q store.Querier, schema *tableSchema) ([]lookup, error) {
	var lookups []lookup
	for _, name := range slices.Sorted(maps.Keys(r.Lookup)) {
		l, err := r.prepareLookup(ctx, q, schema, name)
		if err != nil {
			return nil, err
		}
		lookups = append(lookups, l)
	}
	return lookups, nil
}

// prepareLookup validates a lookup: a user's query whose result is added to each event, such as
// "SELECT name FROM users WHERE id = :user_id". It wraps the query in another that returns only the
// first row. As a subquery, the user's statement can only be a single SELECT.
func (r *tableReader) prepareLookup(
	ctx context.Context, q store.Querier, schema *tableSchema, name string,
) (lookup, error) {
	lookupError := func(problem string) error {
		return r.tableError("cannot use the lookup "+name+": "+problem,
			"write one SELECT, with :NAME for a captured column, and restart")
	}

	tokens, err := tokenize(r.Lookup[name])
	if err != nil {
		return lookup{}, lookupError(err.Error())
	}

	// Replace the named parameters by positional ones.
	var parameters []string
	for i, token := range tokens {
		isParameter := strings.ContainsAny(token[:1], ":@$?")
		if !isParameter {
			continue
		}
		column := token[1:]
		if !containsColumn(schema.Columns, column) {
			return lookup{}, lookupError(token + " is not a captured column")
		}
		tokens[i] = "?"
		parameters = append(parameters, column)
	}

	from := ` FROM (` + strings.Join(tokens, "") + `)`
	columns, err := resultColumns(ctx, q, `SELECT *`+from+` LIMIT 0`, len(parameters))
	if isSQLError(err) {
		return lookup{}, lookupError(sqliteMessage(err))
	}
	if err != nil {
		return lookup{}, err
	}

	var selected []string
	for _, column := range columns {
		selected = append(selected, rawColumn(column))
	}
	return lookup{
		name:       name,
		query:      `SELECT ` + strings.Join(selected, ", ") + from + ` LIMIT 1`,
		parameters: parameters,
		columns:    columns,
	}, nil
}

const (
	// maxLookupTxTime is how long a read transaction keeps running lookups for further events.
	// It is short, because without WAL the transaction blocks the application's writes.
	maxLookupTxTime = 50 * time.Millisecond

	// maxLookupBytes limits the size of one event's lookup results. Further values become digests.
	maxLookupBytes = 32 << 10
)

// buildEvents returns an event for each change, with the results of the user's lookup queries, if
// there are any. Those need a read transaction, which must be short. After maxLookupTxTime, it
// therefore returns only the events that it has so far, but always at least one.
func (r *tableReader) buildEvents(
	ctx context.Context, schema *tableSchema, changes []*rowChange,
) (events []outbox.Event, err error) {
	if schema.lookups == nil || len(changes) == 0 {
		for _, change := range changes {
			events = append(events, r.buildEvent(change, schema.Columns, nil))
		}
		return events, nil
	}

	err = r.read(ctx, schema, func(ctx context.Context, snap appfile.Snapshot) error {
		events = nil // The transaction may be retried.
		startedAt := time.Now()
		for _, change := range changes {
			results, err := r.runLookups(ctx, snap, schema, change)
			if err != nil {
				return err
			}
			events = append(events, r.buildEvent(change, schema.Columns, results))

			if time.Since(startedAt) >= maxLookupTxTime {
				break
			}
		}
		return nil
	})
	return events, err
}

// runLookups runs the user's lookup queries with the values of a changed row. It returns their
// results as a JSON object for the event's payload.
func (r *tableReader) runLookups(
	ctx context.Context, snap appfile.Snapshot, schema *tableSchema, change *rowChange,
) ([]byte, error) {
	object := []byte{'{'}
	for _, l := range schema.lookups {
		values, err := l.run(ctx, snap, change.latestImage(), schema.Columns, r.limits.lookupTimeout)

		// A deleted row's values may make the query fail. The user cannot correct a deleted row, so use
		// null as the result. Run the query again with NULL parameters, to check that it works at all.
		if change.kind == kindDeleted && mayBeValueError(err) {
			values = nil
			_, err = l.run(ctx, snap, rowImage{}, nil, r.limits.lookupTimeout)
		}
		if isSQLError(err) {
			err = errors.New(redactedMessage(err))
		}
		if err != nil {
			return nil, fmt.Errorf("the lookup %s fails for row %s: %w", l.name, change.id, err)
		}

		object = appendMemberName(object, l.name)
		object = l.appendResult(object, values)
		object = append(object, ',')
	}
	return closeJSON(object, '}'), nil
}

// mayBeValueError reports whether the values of a statement's parameters can have caused err.
func mayBeValueError(err error) bool {
	code := sqlcode.Of(err) & 0xff
	return code == sqlite3.SQLITE_ERROR || code == sqlite3.SQLITE_TOOBIG || code == sqlite3.SQLITE_MISMATCH
}

// appendResult appends the lookup's result as JSON: null for no row, the value of a single column,
// or an object for several columns.
func (l lookup) appendResult(b []byte, values []driver.Value) []byte {
	if values == nil {
		return append(b, "null"...)
	}
	if len(values) == 1 {
		return appendValueOrDigest(b, values[0])
	}

	b = append(b, '{')
	for i, value := range values {
		b = appendMemberName(b, l.columns[i])
		b = appendValueOrDigest(b, value)
		b = append(b, ',')
	}
	return closeJSON(b, '}')
}

// appendValueOrDigest appends v as JSON, or the digest of v if b would exceed maxLookupBytes.
func appendValueOrDigest(b []byte, v any) []byte {
	if text := encodeJSON(v); len(b)+len(text) <= maxLookupBytes {
		return append(b, text...)
	}
	return append(b, encodeJSON(replaceWithDigest(v))...)
}

// run executes the lookup's query with the values of row as its parameters, and returns the first
// result row, or nil. A parameter is NULL if its column is no longer among the table's liveColumns,
// or if the value was so large that row has only its hash.
func (l lookup) run(
	ctx context.Context, snap appfile.Snapshot, row rowImage, liveColumns []string, timeout time.Duration,
) (values []driver.Value, err error) {
	arguments := make([]any, len(l.parameters))
	for i, name := range l.parameters {
		switch v := row.value(name).(type) {
		case int64, float64, string, []byte:
			if containsColumn(liveColumns, name) {
				arguments[i] = v
			}
		}
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err = snap.Scan(ctx, l.query, arguments, func(v []driver.Value) bool {
		values = slices.Clone(v)
		return false
	})
	if err == nil {
		return values, nil
	}

	timedOut := ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded)
	if timedOut {
		return nil, fmt.Errorf("it takes more than %v; make it use an index, or remove it", timeout)
	}
	return values, err
}
