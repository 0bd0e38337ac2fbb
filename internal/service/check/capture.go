package check

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/service/settings"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capture"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
	"outlog/store"
)

// CaptureReport is the result of checking a captured table.
type CaptureReport struct {
	Table       string   `json:"table"`
	Path        string   `json:"path"`
	OK          bool     `json:"ok"` // The table can be scanned, or may be created later.
	State       string   `json:"state"`
	Rows        int64    `json:"rows"`
	Columns     []string `json:"columns"`
	Key         []string `json:"key,omitempty"`
	ScanSeconds float64  `json:"scan_seconds"`
	// Method is how a scan finds the rows that have changed.
	Method capture.Method `json:"method,omitempty"`
	// The two delays are the expected time from a commit to its event, for an idle and a busy file.
	IdleDelaySeconds float64 `json:"idle_delay_seconds"`
	BusyDelaySeconds float64 `json:"busy_delay_seconds"`
	// The three counts predict the events of the next scan. They are nil unless the table differs from
	// its copy, or its columns or key have changed.
	Creations *int64   `json:"creations,omitempty"`
	Updates   *int64   `json:"updates,omitempty"`
	Deletions *int64   `json:"deletions,omitempty"`
	Advice    []string `json:"advice,omitempty"`

	cost time.Duration // The estimated duration of the scan after a small commit.
}

// checkCaptured scans the captured tables of a file, without storing anything. It does not claim
// the file, so it also works while the service runs. db is nil before the first start.
func checkCaptured(ctx context.Context, c *settings.Config, path string, db *store.DB) (list []CaptureReport, err error) {
	var known []capturestate.Record
	if db != nil {
		if known, err = capturestate.RecordsIfAny(ctx, private.Reader(db)); err != nil {
			return nil, err
		}
	}

	file, err := appfile.New(appfile.Options{Path: path, AllowNetworkFS: c.AllowNetworkFS, Trim: true})
	if err != nil {
		return nil, err
	}
	reader := file.Reader()

	var tables []capture.Peer
	for _, spec := range c.Captured(path) {
		tables = append(tables, capture.Peer{Spec: spec, Record: capture.RecordFor(known, c.Capture, spec)})
	}

	renameHints := formerTables(c, known)
	for i, table := range tables {
		otherTables := slices.Concat(tables[:i], tables[i+1:])
		report := checkTable(ctx, reader, table.Spec, db, table.Record, otherTables)
		isNew := table.Record.Since == nil
		if isNew && report.wasScanned() {
			report.Advice = append(report.Advice, renameHints...)
		}
		list = append(list, report)
	}

	addDelayEstimates(list)
	return list, reader.Close()
}

func (r *CaptureReport) wasScanned() bool { return r.Columns != nil }

// addDelayEstimates fills in the expected delays for the tables of one file. A table's delay also
// depends on the cost of scanning the other tables.
func addDelayEstimates(reports []CaptureReport) {
	var totalCost time.Duration
	for _, report := range reports {
		totalCost += report.cost
	}

	for i := range reports {
		report := &reports[i]
		if !report.wasScanned() {
			continue
		}

		idle, busy := capture.EstimateDelays(report.cost, totalCost, len(reports))
		report.IdleDelaySeconds = idle.Seconds()
		report.BusyDelaySeconds = busy.Seconds()
		report.State += fmt.Sprintf("; expect an event %s after its commit, or up to %s while the file is busy",
			human.Duration(idle), human.Duration(busy))
	}
}

// renamedTableAdvice returns a hint for each stored copy that has rows, but belongs to no
// configured table. Its table may have been renamed, so the hints are shown with each new table.
func formerTables(c *settings.Config, known []capturestate.Record) (advice []string) {
	used := map[int64]bool{}
	for _, s := range c.Capture {
		used[capture.RecordFor(known, c.Capture, s).ID] = true
	}

	for _, r := range known {
		if r.Rows > 0 && !used[r.ID] {
			advice = append(advice, fmt.Sprintf("if this is the table %s under a new name, add `as: %s` before the start; otherwise its changes since the last scan are not sent", r.Name, r.As))
		}
	}
	return advice
}

// checkTable scans one table without storing anything, and reports what capturing it would do.
// record is the table's stored state, and peers are the other captured tables of the file.
func checkTable(
	ctx context.Context, reader *appfile.Reader, spec capture.Spec,
	db *store.DB, known capturestate.Record, peers []capture.Peer,
) CaptureReport {
	r := CaptureReport{Table: spec.Table, Path: spec.Database, OK: true}
	m, err := capture.Measure(ctx, reader, spec, db, known, peers...)
	switch {
	case errors.Is(err, intake.ErrAbsent):
		r.State = err.Error() + "; outlog waits for it"
		names, _ := capture.TableNames(ctx, reader) // there are none if the file is missing
		if near := settings.Nearest(spec.Table, names); near != "" {
			r.Advice = []string{"did you mean " + near + "?"}
		}
		return r
	case err != nil:
		r.State = err.Error()
		r.OK = false
		return r
	}

	r.Rows = m.Rows
	r.Columns = m.Columns
	r.Key = m.Key
	r.ScanSeconds = m.ReadTime.Seconds()
	r.Method = m.Method
	r.cost = m.ScanCost

	r.State = fmt.Sprintf("%s scanned in %s", human.Count(m.Rows, "row", "rows"), human.Duration(m.ReadTime))
	r.Advice = []string{eventFormatAdvice(spec, m, known), methodAdvice(m)}
	r.Advice = append(r.Advice, columnAdvice(spec, m)...)

	hasChanges := m.Migrated || m.Creations+m.Updates+m.Deletions+m.IgnoredDeletions > 0
	if hasChanges {
		r.Creations = &m.Creations
		r.Updates = &m.Updates
		r.Deletions = &m.Deletions
		r.Advice = append(r.Advice, eventsAdvice(spec, m))
	}

	r.Advice = append(r.Advice, renameAdvice(spec, m)...)
	r.Advice = append(r.Advice, storedAdvice(m, known)...)
	return r
}

// eventFormatAdvice describes a table's events. For a new table, it also says what the first scan
// does with the existing rows.
func eventFormatAdvice(spec capture.Spec, scan capture.Measurement, record capturestate.Record) string {
	text := fmt.Sprintf("events %s.* have the columns %s, and the key is %s",
		spec.Name(), strings.Join(scan.Columns, ", "), strings.Join(scan.Key, ", "))

	isNew := record.Since == nil
	if !isNew {
		return text
	}
	if spec.Existing == capture.Send {
		return text + "; the first scan sends each row as a snapshot"
	}
	return text + "; the rows of the first scan make no events"
}

// columnAdvice points out columns that were dropped, may hold secrets, or are not captured.
func columnAdvice(spec capture.Spec, scan capture.Measurement) (advice []string) {
	if scan.Dropped != nil {
		advice = append(advice, "these listed columns have left the table, and the others are still captured: "+
			strings.Join(scan.Dropped, ", ")+"; "+spec.DroppedAdvice())
	}
	if len(scan.SecretColumns) > 0 {
		advice = append(advice, "these columns may hold secrets, which every target would get: "+
			strings.Join(scan.SecretColumns, ", "))
	}
	if spec.All && len(scan.Uncaptured) > 0 {
		advice = append(advice,
			"these columns were added after the first scan, and are not captured until you list them: "+
				strings.Join(scan.Uncaptured, ", "))
	}
	return advice
}

// retainedValuesAdvice points out columns that are not captured, but whose values outlog's files
// still contain.
func storedAdvice(m capture.Measurement, known capturestate.Record) (advice []string) {
	if m.Rowid != "" {
		advice = append(advice, "the column "+m.Rowid+" is in no event, but outlog's copy and its backups have it, because it is the table's rowid")
	}
	if m.UnstoredKey != nil && known.Since != nil {
		advice = append(advice, "if an earlier version of outlog has captured this table, its backups and outlog.db.before-migration-* have the values of "+
			strings.Join(m.UnstoredKey, ", ")+", and so has the copy until the next scan")
	}
	if m.Unlisted != nil {
		advice = append(advice, "these columns leave the copy with the next scan and its deletions, but stay in backups, and in earlier events until retention deletes them: "+
			strings.Join(m.Unlisted, ", "))
	}
	return advice
}

// methodAdvice says how the changes of a table are found.
func methodAdvice(m capture.Measurement) string {
	switch m.Method {
	case capture.ByWAL:
		return "after a commit, outlog reads only the pages that the write-ahead log has gained; if the application closes the file after each request, it hashes all pages of the table instead"
	case capture.BySweep:
		return "the file has no write-ahead log, so after a commit outlog hashes all pages of the table, and reads only those that differ"
	}
	return "after a commit, outlog reads every row of the table, because " + m.FallbackReason
}

// eventsAdvice says how many events the next scan makes.
func eventsAdvice(spec capture.Spec, m capture.Measurement) string {
	verb := "sends"
	if m.NeedsAccept {
		verb = "finds"
	}
	text := fmt.Sprintf("the next scan %s %s, %s and %s", verb, human.Count(m.Updates, "update", "updates"),
		human.Count(m.Creations, "creation", "creations"), human.Count(m.Deletions, "deletion", "deletions"))

	if m.Migrated {
		text = "the captured columns or the key have changed, and " + text
	}
	if m.IgnoredDeletions > 0 {
		text += "; " + human.Count(m.IgnoredDeletions, "row leaves", "rows leave") + " the copy without a deletion, because of `deletions: ignore`"
	}
	if m.NeedsAccept {
		text += "; the deletions wait for `outlog capture accept " + human.ShellQuote(spec.Table) + "`"
	}
	return text
}

// renamedColumnAdvice points out entries of the setting `renamed` that are ignored, and column
// changes that may need such an entry.
func renameAdvice(spec capture.Spec, m capture.Measurement) (advice []string) {
	for _, entry := range m.IgnoredRenames {
		advice = append(advice, "renamed: { "+entry+" } is ignored, because the old column was not captured or the table lacks the new one; correct or remove it")
	}

	if m.Lost != nil {
		doubt := fmt.Sprintf("the table has lost %s and gained %s, so a row gets an update unless it is unchanged under every possible rename; ", strings.Join(m.Lost, ", "), strings.Join(m.Gained, ", "))
		if spec.Renamed == nil {
			doubt += "add renamed: { OLD: NEW }, or renamed: {} if nothing was renamed"
		} else {
			doubt += "renamed applies only once, so add OLD: NEW to it for a renamed column, and OLD: null for a dropped one"
		}
		advice = append(advice, doubt)
	}
	return advice
}
