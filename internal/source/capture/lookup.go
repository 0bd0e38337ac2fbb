package capture

import (
	"bytes"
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
	"outlog/internal/source/appfile"
	"outlog/outbox"
	"outlog/store"
)

// lookup is an entry of Spec.Lookup, ready to run.
type lookup struct {
	name, query string
	parameters  []string // The captured column that is bound to each parameter.
	columns     []string // The columns of the result.
}

// prepareLookups checks each entry of Spec.Lookup. The statement becomes a subquery, so it can only
// be a single SELECT.
func (r *tableReader) prepareLookups(ctx context.Context, q store.Querier, schema *tableSchema) (list []lookup, err error) {
	for _, name := range slices.Sorted(maps.Keys(r.Lookup)) {
		l := lookup{name: name}
		refuse := func(problem string) error {
			return r.tableError("cannot use the lookup "+name+": "+problem, "write one SELECT, with :NAME for a captured column, and restart")
		}
		tokens, err := tokenize(r.Lookup[name])
		if err != nil {
			return nil, refuse(err.Error())
		}
		for i, t := range tokens {
			if !strings.ContainsAny(t[:1], ":@$?") {
				continue
			} else if columnIndex(schema.Columns, t[1:]) < 0 {
				return nil, refuse(t + " is not a captured column")
			}
			tokens[i] = "?"
			l.parameters = append(l.parameters, t[1:])
		}
		from := ` FROM (` + strings.Join(tokens, "") + `)`
		if l.columns, err = resultColumns(ctx, q, `SELECT *`+from+` LIMIT 0`, len(l.parameters)); sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
			return nil, refuse(sqliteMessage(err))
		} else if err != nil {
			return nil, err
		}
		var selected []string
		for _, column := range l.columns {
			selected = append(selected, "+"+quoteName(column))
		}
		l.query = `SELECT ` + strings.Join(selected, ", ") + from + ` LIMIT 1`
		list = append(list, l)
	}
	return list, nil
}

const (
	// maxLookupTxTime is how long a read transaction keeps running lookups for further events.
	// It is short, because without WAL the transaction blocks the application's writes.
	maxLookupTxTime = 50 * time.Millisecond

	// maxLookupBytes limits the size of one event's lookup results. Further values become digests.
	maxLookupBytes = 32 << 10
)

// buildEvents makes the event of each change. If lookups take long, it makes only the first ones, but at
// least one.
func (r *tableReader) buildEvents(ctx context.Context, schema *tableSchema, changes []*rowChange) (events []outbox.Event, err error) {
	if schema.lookups == nil || len(changes) == 0 {
		for _, c := range changes {
			events = append(events, r.buildEvent(c, schema.liveColumns, nil))
		}
		return events, nil
	}
	err = r.read(ctx, schema, func(ctx context.Context, at appfile.Snapshot) error {
		events = nil
		for began := time.Now(); len(events) < len(changes) && (events == nil || time.Since(began) < maxLookupTxTime); {
			c := changes[len(events)]
			results, err := r.runLookups(ctx, at, schema, c)
			if err != nil {
				return err
			}
			events = append(events, r.buildEvent(c, schema.liveColumns, results))
		}
		return nil
	})
	return events, err
}

// runLookups returns the JSON object with the results for a change. A result is a value, an object if
// it has several columns, or null if it has no row.
func (r *tableReader) runLookups(ctx context.Context, at appfile.Snapshot, schema *tableSchema, c *rowChange) ([]byte, error) {
	b, row := []byte{'{'}, c.latestImage()
	for _, l := range schema.lookups {
		values, err := l.run(ctx, at, row, schema.liveColumns, r.limits.lookupTimeout)
		// A deleted row cannot be corrected, so its result is null if the statement works without its values.
		if code := sqlcode.Of(err) & 0xff; c.kind == kindDeleted && (code == sqlite3.SQLITE_ERROR || code == sqlite3.SQLITE_TOOBIG || code == sqlite3.SQLITE_MISMATCH) {
			values = nil
			_, err = l.run(ctx, at, rowImage{}, nil, r.limits.lookupTimeout)
		}
		if sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
			err = errors.New(redactedMessage(err))
		}
		if err != nil {
			return nil, fmt.Errorf("the lookup %s fails for row %s: %w", l.name, c.id, err)
		}
		b = append(append(b, quoteJSON(l.name)...), ':')
		if values == nil {
			b = append(b, "null"...)
		} else if len(values) == 1 {
			b = appendValueOrDigest(b, values[0])
		} else {
			for i, v := range values {
				b = append(b, "{,"[min(i, 1)])
				b = appendValueOrDigest(append(append(b, quoteJSON(l.columns[i])...), ':'), v)
			}
			b = append(b, '}')
		}
		b = append(b, ',')
	}
	return append(bytes.TrimSuffix(b, []byte(",")), '}'), nil
}

func appendValueOrDigest(b []byte, v any) []byte {
	if text := encodeJSON(v); len(b)+len(text) <= maxLookupBytes {
		return append(b, text...)
	}
	return append(b, encodeJSON(replaceWithDigest(v))...)
}

// run returns the first row of the lookup's result, or nil if there is none. A parameter is NULL
// if its column was dropped, or if the row has only a digest of the value.
func (l lookup) run(
	ctx context.Context, snap appfile.Snapshot, row rowImage, liveColumns []string, timeout time.Duration,
) (values []driver.Value, err error) {
	arguments := make([]any, len(l.parameters))
	for i, name := range l.parameters {
		switch v := row.value(name).(type) {
		case int64, float64, string, []byte:
			if columnIndex(liveColumns, name) >= 0 {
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
	interrupted := err != nil && ctx.Err() != nil
	if interrupted || errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("it takes more than %v; make it use an index, or remove it", timeout)
	}
	return values, err
}
