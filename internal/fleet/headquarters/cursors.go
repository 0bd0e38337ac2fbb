package headquarters

import (
	"bufio"
	"context"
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
	// Contents has the columns content and appended_at of fleet_known for each id. Files from older
	// versions lack it.
	Contents [][2]int64 `json:"contents,omitempty"`

	End bool `json:"end,omitempty"`
}

// maxIDsPerLine limits the size of ImportSites's transactions, each of which stores one line.
const maxIDsPerLine = 5000

// ExportSites writes the cursors of the sites' logs, and the ids of their imported events.
// Headquarters then ignores these sites until ImportSites reads the file, here or at another
// headquarters. ExportSites reads one row for each event that was ever received.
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

// markMoved makes headquarters stop responding to the sites.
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

// writeLogs writes a line for each log of the sites. It returns each log's index in the file,
// by log number.
func (e exporter) writeLogs(ctx context.Context) (map[int64]int, error) {
	var fields []string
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

// writeKnownIDs writes the ids of the events that were imported from the sites, grouped by log.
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
		line.Contents = append(line.Contents, [2]int64{contentHash, appendedAt})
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
	var logNumbers []int64
	for {
		var line exportLine
		if err := decoder.Decode(&line); err != nil {
			return 0, fmt.Errorf("%w: %w", ErrInvalidExport, err)
		}

		earlierLogs := len(logNumbers)
		err := updateWithVersion(ctx, db, func(tx *store.Tx, version int) error {
			logNumbers = logNumbers[:earlierLogs] // The transaction may be repeated.

			switch {
			case line.End:
				return clearMoved(ctx, tx, logNumbers)
			case line.Log != nil:
				number, err := storeExportedLog(ctx, tx, version, string(line.Log))
				logNumbers = append(logNumbers, number)
				return err
			case line.LogIndex < 1 || line.LogIndex > len(logNumbers):
				return fmt.Errorf("%w: event ids of log %d", ErrInvalidExport, line.LogIndex)
			}
			return storeExportedIDs(ctx, tx, logNumbers[line.LogIndex-1], line)
		})
		if err != nil {
			return len(logNumbers), err
		}
		if line.End {
			return len(logNumbers), nil
		}
	}
}

// storeExportedIDs adds the event ids in one line of an export file to the dedup table. Files from
// older versions have no content hashes and times, so 0 is stored for those.
func storeExportedIDs(ctx context.Context, tx *store.Tx, logNumber int64, line exportLine) error {
	const ulidBytes = 16
	for i, id := range line.IDs {
		if len(id) != ulidBytes {
			return fmt.Errorf("%w: an event id has %d bytes", ErrInvalidExport, len(id))
		}

		var hash, appendedAt int64
		if i < len(line.Contents) {
			hash, appendedAt = line.Contents[i][0], line.Contents[i][1]
		}
		if _, err := tx.ExecContext(ctx, insertKnownIDSQL, id, logNumber, hash, appendedAt); err != nil {
			return err
		}
	}
	return nil
}

// clearMoved makes headquarters accept events for the given site logs.
func clearMoved(ctx context.Context, tx *store.Tx, logNumbers []int64) error {
	for _, number := range logNumbers {
		if _, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET moved = 0 WHERE number = ?`, number); err != nil {
			return err
		}
	}
	return nil
}

// storeExportedLog inserts or updates the row of an exported site log, and returns its number.
// logJSON maps column names to values. A column that an older export lacks gets its default.
//
// The row is stored with moved = 1, so that the log accepts no events until ImportSites has read
// the whole file. If the log already accepts events here (moved = 0), its row is left unchanged.
func storeExportedLog(ctx context.Context, tx *store.Tx, version int, logJSON string) (number int64, err error) {
	columns := slices.Clone(exportedColumns)
	var values, updates []string
	for _, column := range columns {
		values = append(values, "?1 ->> '"+column+"'")
	}
	for _, column := range addedColumns {
		if version >= column.schemaVersion {
			columns = append(columns, column.name)
			values = append(values, "coalesce(?1 ->> '"+column.name+"', "+column.defaultSQL+")")
		}
	}

	for _, column := range columns {
		updates = append(updates, column+" = excluded."+column)
	}

	// Without WHERE true, SQLite would parse ON as the start of a join condition.
	_, err = tx.ExecContext(ctx, `
		INSERT INTO fleet_logs (`+strings.Join(columns, ", ")+`, moved)
		SELECT `+strings.Join(values, ", ")+`, 1 WHERE true
		ON CONFLICT (site, name) DO UPDATE SET `+strings.Join(updates, ", ")+` WHERE moved = 1`,
		logJSON)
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

// wrapImportError attributes an SQL error to the file, unless the database is unavailable.
func wrapImportError(err error) error {
	if store.IsUnavailable(err) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrInvalidExport, err)
}
