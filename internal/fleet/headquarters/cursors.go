package headquarters

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/store"
)

var (
	// ErrUnknownSite is returned for a site, or a log of it, that headquarters does not have.
	// The caller should list the sites.
	ErrUnknownSite = errors.New("no such site or log")
	// ErrSiteExists is returned by Split for a name that another site has.
	ErrSiteExists = errors.New("there is a site of that name")
	// ErrInvalidExport is returned by ImportSites for a file that is not a complete export.
	ErrInvalidExport = errors.New("not a whole file of `outlog sites export`")
)

// Split turns one of a site's logs into a separate site named newSite. The log's later events
// are imported under the new name, even if its node keeps sending under the old name.
//
// Errors: fleet.ErrSite, ErrUnknownSite, ErrSiteExists.
func Split(ctx context.Context, db *store.DB, site, logName, newSite string) error {
	if !fleet.SitePattern.MatchString(newSite) {
		return fmt.Errorf("%w: %q", fleet.ErrSite, newSite)
	}

	return db.Update(ctx, func(tx *store.Tx) error {
		var exists bool
		row := tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM fleet_logs WHERE site = ?)`, newSite)
		if err := row.Scan(&exists); err != nil {
			return err
		}
		if exists {
			return fmt.Errorf("%w: %s", ErrSiteExists, newSite)
		}

		// Save the name under which the node sends in `via`, unless an earlier split has done so.
		// Clear `parted` (diverged), because the new site has no previous log to diverge from.
		n, err := store.Affected(tx.ExecContext(ctx, `
			UPDATE fleet_logs
			SET site = ?, via = CASE via WHEN '' THEN site ELSE via END, parted = 0
			WHERE site = ? AND name = ?`,
			newSite, site, logName))
		if err != nil {
			return err
		}
		if n == 0 {
			return fmt.Errorf("%w: log %s of %s", ErrUnknownSite, logName, site)
		}
		return nil
	})
}

// exportedColumns are the columns of fleet_logs that every version exports. See also addedColumns.
var exportedColumns = []string{
	"site", "name", "log_id", "host", "first_seq", "last_seq", "event_id", "position", "through", "taken", "known",
	"missing_after", "missing_through", "before_event_id", "parted", "refused_id", "refused", "held", "head",
	"waits_since", "began_at", "seen_at", "via",
}

// exportLine is one line of an export file. The file has a line for each log, then lines of
// event ids, and then a line with End.
type exportLine struct {
	// Log is a row of fleet_logs.
	Log json.RawMessage `json:"log,omitempty"`

	// LogIndex says which log of the file the events in IDs came from. The first log is 1.
	LogIndex int      `json:"of,omitempty"`
	IDs      [][]byte `json:"ids,omitempty"`
	// HashesAndTimes has the columns content and appended_at of fleet_known for each id. Files from older
	// versions lack it.
	HashesAndTimes [][2]int64 `json:"contents,omitempty"`

	End bool `json:"end,omitempty"`
}

// maxIDsPerLine limits the size of ImportSites's transactions, each of which stores one line.
const maxIDsPerLine = 5000

// ExportSites starts moving sites to another headquarters. It stops responding to them, and writes
// their cursors and imported event ids to w. The sites resume wherever ImportSites reads that output,
// which may also be here. The cost grows with the number of events that were ever received.
//
// Errors: ErrUnknownSite, and those of w.
func ExportSites(ctx context.Context, db *store.DB, w io.Writer, sites ...string) error {
	names, err := json.Marshal(sites)
	if err != nil {
		return err
	}
	if err := markMoved(ctx, db, sites); err != nil {
		return err
	}

	reader := private.Reader(db)
	version, err := schemaVersion(ctx, reader)
	if err != nil {
		return err
	}

	buffer := bufio.NewWriter(w)
	e := exporter{db: reader, version: version, sitesJSON: string(names), out: json.NewEncoder(buffer)}
	logIndexes, err := e.writeLogs(ctx)
	if err != nil {
		return err
	}
	if err := e.writeKnownIDs(ctx, logIndexes); err != nil {
		return err
	}
	return errors.Join(e.out.Encode(exportLine{End: true}), buffer.Flush())
}

// markMoved marks the sites as moved to another headquarters. This one stops responding to them.
func markMoved(ctx context.Context, db *store.DB, sites []string) error {
	return db.Update(ctx, func(tx *store.Tx) error {
		for _, site := range sites {
			n, err := store.Affected(tx.ExecContext(ctx, `UPDATE fleet_logs SET moved = 1 WHERE site = ?`, site))
			if err != nil {
				return err
			}
			if n == 0 {
				return fmt.Errorf("%w: %s", ErrUnknownSite, site)
			}
		}
		return nil
	})
}

// exporter writes the lines of an export file.
type exporter struct {
	db        store.Querier
	version   int    // It is the result of schemaVersion.
	sitesJSON string // It is a JSON array of the sites' names.
	out       *json.Encoder
}

// writeLogs exports each of the sites' rows in fleet_logs as a line of JSON. It returns a map from
// a log's key in that table (`number`) to its index in the export file, starting at 1.
func (e exporter) writeLogs(ctx context.Context) (map[int64]int, error) {
	var fields []string // These are the arguments of json_object, such as "'site', l.site".
	for _, column := range exportedColumns {
		fields = append(fields, "'"+column+"', l."+column)
	}
	for _, column := range addedColumns {
		if e.version >= column.schemaVersion {
			fields = append(fields, "'"+column.name+"', l."+column.name)
		}
	}

	rows, err := e.db.QueryContext(ctx, `
		SELECT l.number, json_object(`+strings.Join(fields, ", ")+`)
		FROM fleet_logs l
		WHERE l.site IN (SELECT value FROM json_each(?))
		ORDER BY l.number`,
		e.sitesJSON)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	logIndexes := map[int64]int{}
	for rows.Next() {
		var number int64
		var logJSON string
		if err := rows.Scan(&number, &logJSON); err != nil {
			return nil, err
		}
		logIndexes[number] = len(logIndexes) + 1
		if err := e.out.Encode(exportLine{Log: json.RawMessage(logJSON)}); err != nil {
			return nil, err
		}
	}
	return logIndexes, rows.Err()
}

// writeKnownIDs exports the sites' event ids from the dedup table. Each line of the file has up to
// maxIDsPerLine ids of one site log. logIndexes is the result of writeLogs.
func (e exporter) writeKnownIDs(ctx context.Context, logIndexes map[int64]int) error {
	contentColumns := "0, 0" // An older schema has neither the content hash nor the time.
	if e.version >= schemaWithTokens {
		contentColumns = "k.content, k.appended_at"
	}
	rows, err := e.db.QueryContext(ctx, `
		SELECT k.log, k.event_id, `+contentColumns+`
		FROM fleet_known k
		WHERE k.log IN (SELECT l.number FROM fleet_logs l WHERE l.site IN (SELECT value FROM json_each(?)))`,
		e.sitesJSON)
	if err != nil {
		return err
	}
	defer rows.Close()

	// The rows of different logs are interleaved, so each log has its own unfinished line.
	unfinished := map[int64]exportLine{}
	for rows.Next() {
		var logNumber int64
		var id []byte
		var contentHash, appendedAt int64
		if err := rows.Scan(&logNumber, &id, &contentHash, &appendedAt); err != nil {
			return err
		}

		line := unfinished[logNumber]
		line.LogIndex = logIndexes[logNumber]
		line.IDs = append(line.IDs, id)
		line.HashesAndTimes = append(line.HashesAndTimes, [2]int64{contentHash, appendedAt})
		unfinished[logNumber] = line

		if len(line.IDs) == maxIDsPerLine {
			if err := e.out.Encode(line); err != nil {
				return err
			}
			delete(unfinished, logNumber)
		}
	}

	for _, line := range unfinished {
		if err := e.out.Encode(line); err != nil {
			return err
		}
	}
	return rows.Err()
}

// ImportSites reads a file that ExportSites wrote, so that this headquarters continues the sites'
// logs. It returns the number of logs in the file. A log that already accepts events here is not
// changed, so the same file can be imported again after a failure.
//
// Errors: ErrInvalidExport, ErrOldSchema.
func ImportSites(ctx context.Context, db *store.DB, r io.Reader) (logs int, err error) {
	decoder := json.NewDecoder(r)
	var logNumbers []int64 // These are the stored logs' keys in fleet_logs, in the file's order.
	for {
		var line exportLine
		if err := decoder.Decode(&line); err != nil {
			return 0, fmt.Errorf("%w: %w", ErrInvalidExport, err)
		}

		var newLogNumber int64
		err := updateWithVersion(ctx, db, func(tx *store.Tx, version int) (err error) {
			switch {
			case line.End:
				return clearMoved(ctx, tx, logNumbers) // The file is complete, so its logs may accept events.
			case line.Log != nil:
				newLogNumber, err = storeExportedLog(ctx, tx, version, string(line.Log))
				return err
			case line.LogIndex < 1 || line.LogIndex > len(logNumbers):
				return fmt.Errorf("%w: it lists event ids for log %d, but lacks that log",
					ErrInvalidExport, line.LogIndex)
			default: // The line lists event ids of a log that came earlier in the file.
				return storeExportedIDs(ctx, tx, logNumbers[line.LogIndex-1], line)
			}
		})
		if err != nil {
			return len(logNumbers), err
		}

		if line.End {
			return len(logNumbers), nil
		}
		if line.Log != nil {
			logNumbers = append(logNumbers, newLogNumber) // A repeated transaction must not append twice.
		}
	}
}

// storeExportedIDs adds the event ids in one line of an export file to the dedup table.
func storeExportedIDs(ctx context.Context, tx *store.Tx, logNumber int64, line exportLine) error {
	const ulidBytes = 16
	for i, id := range line.IDs {
		if len(id) != ulidBytes {
			return fmt.Errorf("%w: an event id has %d bytes", ErrInvalidExport, len(id))
		}

		var hash, appendedAt int64 // They stay 0 for a file from an older version, which has only ids.
		if i < len(line.HashesAndTimes) {
			hashAndTime := line.HashesAndTimes[i]
			hash, appendedAt = hashAndTime[0], hashAndTime[1]
		}
		if _, err := tx.ExecContext(ctx, insertKnownIDSQL, id, logNumber, hash, appendedAt); err != nil {
			return err
		}
	}
	return nil
}

// clearMoved removes the mark "moved to another headquarters" from the given site logs, so that
// this headquarters accepts their events.
func clearMoved(ctx context.Context, tx *store.Tx, logNumbers []int64) error {
	for _, number := range logNumbers {
		if _, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET moved = 0 WHERE number = ?`, number); err != nil {
			return err
		}
	}
	return nil
}

// storeExportedLog inserts or updates the row of an exported site log, and returns its number.
// logJSON maps column names to values.
func storeExportedLog(ctx context.Context, tx *store.Tx, version int, logJSON string) (number int64, err error) {
	_, err = tx.ExecContext(ctx, upsertExportedLogSQL(version), logJSON)
	if err != nil {
		return 0, wrapImportError(err)
	}

	err = tx.QueryRowContext(ctx, `SELECT number FROM fleet_logs WHERE site = ?1 ->> 'site' AND name = ?1 ->> 'name'`,
		logJSON).Scan(&number)
	if err != nil {
		return 0, wrapImportError(err)
	}
	return number, nil
}

// upsertExportedLogSQL returns the statement that stores a site log from the JSON object in ?1.
func upsertExportedLogSQL(version int) string {
	var columns, values, updates []string
	addColumn := func(name, valueSQL string) {
		columns = append(columns, name)
		values = append(values, valueSQL)
		updates = append(updates, name+" = excluded."+name)
	}

	for _, name := range exportedColumns {
		addColumn(name, "?1 ->> '"+name+"'")
	}
	for _, column := range addedColumns {
		if version >= column.schemaVersion {
			// A file from an older version lacks this column.
			addColumn(column.name, "coalesce(?1 ->> '"+column.name+"', "+column.defaultSQL+")")
		}
	}
	addColumn("moved", "1") // The log accepts no events until ImportSites has read the whole file.

	// The WHERE clause protects a log that already accepts events here from being overwritten.
	return `
		INSERT INTO fleet_logs (` + strings.Join(columns, ", ") + `)
		VALUES (` + strings.Join(values, ", ") + `)
		ON CONFLICT (site, name) DO UPDATE SET ` + strings.Join(updates, ", ") + `
		WHERE moved = 1`
}

// wrapImportError attributes an SQL error to the file, unless the database is unavailable.
func wrapImportError(err error) error {
	if store.IsUnavailable(err) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrInvalidExport, err)
}
