package headquarters

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/store"
)

var (
	// ErrUnknown is returned for a site, or a log of it, that headquarters does not have.
	// The caller should list the sites.
	ErrUnknown = errors.New("no such site or log")
	// ErrTaken is returned by Split for a name that another site has.
	ErrTaken = errors.New("there is a site of that name")
	// ErrFile is returned by Import for a file that is incomplete or not from Export.
	ErrFile = errors.New("not a whole file of `outlog sites export`")
)

// Split turns one of a site's logs into a separate site named newSite. The log's later events
// are imported under the new name, even if its node keeps sending under the old name.
//
// Errors: fleet.ErrSite, ErrUnknown, ErrTaken.
func Split(ctx context.Context, db *store.DB, site, log, as string) error {
	if !fleet.SiteForm.MatchString(as) {
		return fmt.Errorf("%w: %q", fleet.ErrSite, as)
	}

	return db.Update(ctx, func(tx *store.Tx) error {
		var taken bool
		if err := tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM fleet_logs WHERE site = ?)`, as).Scan(&taken); err != nil {
			return err
		}
		if taken {
			return fmt.Errorf("%w: %s", ErrTaken, as)
		}

		n, err := store.Affected(tx.ExecContext(ctx, `UPDATE fleet_logs SET site = ?, via = CASE via WHEN '' THEN site ELSE via END, parted = 0 WHERE site = ? AND name = ?`, as, site, log))
		if err != nil {
			return err
		}
		if n == 0 {
			return fmt.Errorf("%w: log %s of %s", ErrUnknown, log, site)
		}
		return nil
	})
}

// exportedColumns are the columns of fleet_logs that every version exports. See also
// addedColumns.
var placeColumns = []string{
	"site", "name", "log_id", "host", "first_seq", "last_seq", "event_id", "position", "through", "taken", "known",
	"missing_after", "missing_through", "before_event_id", "parted", "refused_id", "refused", "held", "head",
	"waits_since", "began_at", "seen_at", "via",
}

// exportLine is one line of an export file. The file has a line for each log, then lines of
// event ids, and then a line with End.
type line struct {
	// Log is a row of fleet_logs.
	Log json.RawMessage `json:"log,omitempty"`

	// LogIndex says which log of the file the events in IDs came from. The first log is 1.
	Of  int      `json:"of,omitempty"`
	IDs [][]byte `json:"ids,omitempty"`
	// Contents has the columns content and appended_at of fleet_known for each id. Files from older
	// versions lack it.
	Contents [][2]int64 `json:"contents,omitempty"`

	End bool `json:"end,omitempty"`
}

// maxIDsPerLine limits the size of Import's transactions, each of which stores one line.
const idsInLine = 5000

// Export writes the cursors of the sites' logs, and the ids of their imported events. From then
// on, headquarters ignores these sites until the file is imported, here or at another
// headquarters. Export reads one row for each event that was ever received.
//
// Errors: ErrUnknown, and those of w.
func Export(ctx context.Context, db *store.DB, w io.Writer, sites ...string) error {
	names, err := json.Marshal(sites)
	if err != nil {
		return err
	}
	const chosen = ` FROM fleet_logs l WHERE l.site IN (SELECT value FROM json_each(?))`
	err = db.Update(ctx, func(tx *store.Tx) error {
		for _, site := range sites {
			n, err := store.Affected(tx.ExecContext(ctx, `UPDATE fleet_logs SET moved = 1 WHERE site = ?`, site))
			if err != nil {
				return err
			}
			if n == 0 {
				return fmt.Errorf("%w: %s", ErrUnknown, site)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	v, err := version(ctx, private.Reader(db))
	if err != nil {
		return err
	}
	buffer := bufio.NewWriter(w)
	out := json.NewEncoder(buffer)
	var fields []string
	for _, c := range placeColumns {
		fields = append(fields, "'"+c+"', l."+c)
	}
	contents := "0, 0"
	if v >= withTokens {
		contents = "k.content, k.appended_at"
	}
	for _, c := range laterColumns {
		if v >= c.version {
			fields = append(fields, "'"+c.name+"', l."+c.name)
		}
	}
	rows, err := private.Reader(db).QueryContext(ctx, `SELECT l.number, json_object(`+strings.Join(fields, ", ")+`)`+chosen+` ORDER BY l.number`, string(names))
	if err != nil {
		return err
	}
	defer rows.Close()
	place := map[int64]int{}
	for rows.Next() {
		var number int64
		var log string
		if err := rows.Scan(&number, &log); err != nil {
			return err
		}
		place[number] = len(place) + 1
		if err := out.Encode(line{Log: json.RawMessage(log)}); err != nil {
			return err
		}
	}
	if err := rows.Err(); err != nil {
		return err
	}
	known, err := private.Reader(db).QueryContext(ctx, `SELECT k.log, k.event_id, `+contents+` FROM fleet_known k WHERE k.log IN (SELECT l.number`+chosen+`)`, string(names))
	if err != nil {
		return err
	}
	defer known.Close()
	if err := exportIDs(out, known, place); err != nil {
		return err
	}
	return errors.Join(out.Encode(line{End: true}), buffer.Flush())
}

// exportIDs writes rows of fleet_known. order maps each log to its number in the file.
func exportIDs(out *json.Encoder, known *sql.Rows, order map[int64]int) error {
	lines := map[int64]line{}
	for known.Next() {
		var log int64
		var id []byte
		var content [2]int64
		if err := known.Scan(&log, &id, &content[0], &content[1]); err != nil {
			return err
		}

		l := line{Of: order[log], IDs: append(lines[log].IDs, id), Contents: append(lines[log].Contents, content)}
		lines[log] = l
		if len(l.IDs) == idsInLine {
			if err := out.Encode(l); err != nil {
				return err
			}
			delete(lines, log)
		}
	}

	for _, rest := range lines {
		if err := out.Encode(rest); err != nil {
			return err
		}
	}
	return known.Err()
}

// Import reads a file that Export wrote, so that this headquarters continues the sites' logs.
// It returns the number of logs in the file. A log that is already active here is not changed,
// so the same file can be imported again after a failure.
//
// Errors: ErrFile, ErrOld.
func Import(ctx context.Context, db *store.DB, r io.Reader) (logs int, err error) {
	in := json.NewDecoder(r)
	var numbers []int64
	for {
		var l line
		if err := in.Decode(&l); err != nil {
			return 0, fmt.Errorf("%w: %w", ErrFile, err)
		}

		err := change(ctx, db, func(tx *store.Tx, version int) error {
			switch {
			case l.End:
				for _, n := range numbers {
					if _, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET moved = 0 WHERE number = ?`, n); err != nil {
						return err
					}
				}
				return nil
			case l.Log != nil:
				number, err := importLog(ctx, tx, version, string(l.Log))
				numbers = append(numbers, number)
				return err
			case l.Of < 1 || l.Of > len(numbers):
				return fmt.Errorf("%w: event ids of log %d", ErrFile, l.Of)
			}
			for i, id := range l.IDs {
				if len(id) != 16 {
					return fmt.Errorf("%w: an event id has %d bytes", ErrFile, len(id))
				}
				var content [2]int64
				if i < len(l.Contents) {
					content = l.Contents[i]
				}
				_, err := tx.ExecContext(ctx, `INSERT INTO fleet_known (event_id, log, content, appended_at) VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING`,
					id, numbers[l.Of-1], content[0], content[1])
				if err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return len(numbers), err
		}
		if l.End {
			return len(numbers), nil
		}
	}
}

// importLog stores an exported row of fleet_logs, and returns its number. The row stays marked
// as moved until the whole file is imported. An existing row is replaced only if it is marked
// as moved.
func importLog(ctx context.Context, tx *store.Tx, version int, log string) (number int64, err error) {
	columns := slices.Clone(placeColumns)
	var values, updates []string
	for _, c := range columns {
		values = append(values, "?1 ->> '"+c+"'")
	}
	for _, c := range laterColumns {
		if version >= c.version {
			columns = append(columns, c.name)
			values = append(values, "coalesce(?1 ->> '"+c.name+"', "+c.otherwise+")")
		}
	}

	for _, c := range columns {
		updates = append(updates, c+" = excluded."+c)
	}

	_, err = tx.ExecContext(ctx, `INSERT INTO fleet_logs (`+strings.Join(columns, ", ")+`, moved) SELECT `+strings.Join(values, ", ")+`, 1 WHERE true
		ON CONFLICT (site, name) DO UPDATE SET `+strings.Join(updates, ", ")+` WHERE moved = 1`, log)
	if err == nil {
		err = tx.QueryRowContext(ctx, `SELECT number FROM fleet_logs WHERE site = ?1 ->> 'site' AND name = ?1 ->> 'name'`, log).Scan(&number)
	}
	if err != nil && !store.IsUnavailable(err) {
		err = fmt.Errorf("%w: %w", ErrFile, err)
	}
	return number, err
}
