package check

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/human"
	"outlog/internal/base/suggest"
	"outlog/internal/run/appfile"
	"outlog/internal/run/capture"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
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
	// The three counts predict the events of the next scan. They are nil unless the table differs
	// from its copy, or its columns or key have changed.
	Creations *int64   `json:"creations,omitempty"`
	Updates   *int64   `json:"updates,omitempty"`
	Deletions *int64   `json:"deletions,omitempty"`
	Advice    []string `json:"advice,omitempty"`

	scanCost time.Duration // The estimated duration of the scan after a small commit.
}

// checkCaptured reports what capturing each configured table of an application's file would do. It
// stores nothing, and also works while the service runs. db is nil before the first start.
func checkCaptured(
	ctx context.Context, config *settings.Config, path string, db *store.Engine,
) (reports []CaptureReport, err error) {
	var records []capturestate.Record
	if db != nil {
		if records, err = capturestate.RecordsIfAny(ctx, db.Reader()); err != nil {
			return nil, err
		}
	}

	// Nothing is deleted here. Trim only allows opening a file that a running service is reading.
	file, err := appfile.New(appfile.Options{Path: path, AllowNetworkFS: config.AllowNetworkFS, Trim: true})
	if err != nil {
		return nil, err
	}
	reader := file.Reader()

	var tables []capture.Peer
	for _, spec := range config.CapturedTables(path) {
		tables = append(tables, capture.Peer{Spec: spec, Record: capture.RecordFor(records, config.Capture, spec)})
	}

	renameHints := renamedTableAdvice(config, records)
	for i, table := range tables {
		otherTables := slices.Concat(tables[:i], tables[i+1:])
		report := checkTable(ctx, reader, table.Spec, db, table.Record, otherTables)
		isNew := table.Record.Since == nil
		if isNew && report.wasScanned() {
			report.Advice = append(report.Advice, renameHints...)
		}
		reports = append(reports, report)
	}

	addDelayEstimates(reports)
	return reports, reader.Close()
}

func (r *CaptureReport) wasScanned() bool { return r.Columns != nil }

// addDelayEstimates fills in the expected delays for the tables of one file. A table's delay also
// depends on the cost of scanning the other tables.
func addDelayEstimates(reports []CaptureReport) {
	var totalCost time.Duration
	for _, report := range reports {
		totalCost += report.scanCost
	}

	for i := range reports {
		report := &reports[i]
		if !report.wasScanned() {
			continue
		}

		idle, busy := capture.EstimateDelays(report.scanCost, totalCost, len(reports))
		report.IdleDelaySeconds = idle.Seconds()
		report.BusyDelaySeconds = busy.Seconds()
		report.State += fmt.Sprintf("; expect an event %s after its commit, or up to %s while the file is busy",
			human.Duration(idle), human.Duration(busy))
	}
}

// renamedTableAdvice returns hints for a user who may have renamed a captured table. The sign of a
// rename is that outlog still has its copy of a table's rows, but no configured table uses that
// copy. The caller shows the hints with each new table.
func renamedTableAdvice(config *settings.Config, records []capturestate.Record) (advice []string) {
	used := map[int64]bool{}
	for _, s := range config.Capture {
		used[capture.RecordFor(records, config.Capture, s).ID] = true
	}

	for _, r := range records {
		if r.Rows > 0 && !used[r.ID] {
			advice = append(advice, fmt.Sprintf("if this is the table %s under a new name, "+
				"add `as: %s` before the start; otherwise its changes since the last scan are not sent", r.Name, r.As))
		}
	}
	return advice
}

// checkTable scans one table without storing anything, and reports what capturing it would do.
// record is the table's stored state, and peers are the other captured tables of the file.
func checkTable(
	ctx context.Context, reader *appfile.Reader, spec capture.Spec,
	db *store.Engine, record capturestate.Record, peers []capture.Peer,
) CaptureReport {
	report := CaptureReport{Table: spec.Table, Path: spec.Database, OK: true}
	scan, err := capture.Measure(ctx, reader, spec, db, record, peers...)
	switch {
	case errors.Is(err, intake.ErrAbsent):
		report.State = err.Error() + "; outlog waits for it"
		names, _ := capture.TableNames(ctx, reader) // There are none if the file is missing.
		if similar := suggest.BySpelling(spec.Table, names); similar != "" {
			report.Advice = []string{"did you mean " + similar + "?"}
		}
		return report
	case err != nil:
		report.State = err.Error()
		report.OK = false
		return report
	}

	report.Rows = scan.Rows
	report.Columns = scan.Columns
	report.Key = scan.Key
	report.ScanSeconds = scan.ReadTime.Seconds()
	report.Method = scan.Method
	report.scanCost = scan.ScanCost

	report.State = fmt.Sprintf("%s scanned in %s", human.Count(scan.Rows, "row", "rows"), human.Duration(scan.ReadTime))
	report.Advice = []string{eventFormatAdvice(spec, scan, record), methodAdvice(scan)}
	report.Advice = append(report.Advice, columnAdvice(spec, scan)...)

	hasChanges := scan.Migrated || scan.Creations+scan.Updates+scan.Deletions+scan.IgnoredDeletions > 0
	if hasChanges {
		report.Creations = &scan.Creations
		report.Updates = &scan.Updates
		report.Deletions = &scan.Deletions
		report.Advice = append(report.Advice, eventsAdvice(spec, scan))
	}

	report.Advice = append(report.Advice, renamedColumnAdvice(spec, scan)...)
	report.Advice = append(report.Advice, retainedValuesAdvice(scan, record)...)
	return report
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

// columnAdvice points out columns that may hold secrets, or are not captured.
func columnAdvice(spec capture.Spec, scan capture.Measurement) (advice []string) {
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
func retainedValuesAdvice(scan capture.Measurement, record capturestate.Record) (advice []string) {
	if scan.Rowid != "" {
		advice = append(advice, "the column "+scan.Rowid+" is in no event, "+
			"but outlog's copy and its backups have it, because it is the table's rowid")
	}
	// Earlier versions also stored the uncaptured columns by which the table is ordered. Since is
	// nil if the table has never been captured.
	if scan.UnstoredKey != nil && record.Since != nil {
		advice = append(advice, "if an earlier version of outlog has captured this table, "+
			"its backups and outlog.db.before-migration-* have the values of "+
			strings.Join(scan.UnstoredKey, ", ")+", and so has the copy until the next scan")
	}
	// These columns were captured until the user removed them from the configuration.
	if scan.Unlisted != nil {
		advice = append(advice, "these columns leave the copy with the next scan and its deletions, "+
			"but stay in backups, and in earlier events until retention deletes them: "+
			strings.Join(scan.Unlisted, ", "))
	}
	return advice
}

// methodAdvice says how the changes of a table are found.
func methodAdvice(scan capture.Measurement) string {
	switch scan.Method {
	case capture.ByWAL:
		return "after a commit, outlog reads only the pages that the write-ahead log has gained; " +
			"if the application closes the file after each request, it hashes all pages of the table instead"
	case capture.BySweep:
		return "the file has no write-ahead log, so after a commit outlog hashes all pages of the table, " +
			"and reads only those that differ"
	}
	return "after a commit, outlog reads every row of the table, because " + scan.FallbackReason
}

// eventsAdvice says how many events the next scan of a captured table makes, and whether its
// deletions will wait for an operator's approval.
func eventsAdvice(spec capture.Spec, scan capture.Measurement) string {
	verb := "sends"
	if scan.NeedsAccept {
		verb = "finds"
	}
	text := fmt.Sprintf("the next scan %s %s, %s and %s", verb, human.Count(scan.Updates, "update", "updates"),
		human.Count(scan.Creations, "creation", "creations"), human.Count(scan.Deletions, "deletion", "deletions"))

	if scan.Migrated {
		text = "the captured columns or the key have changed, and " + text
	}
	if scan.IgnoredDeletions > 0 {
		text += "; " + human.Count(scan.IgnoredDeletions, "row leaves", "rows leave") +
			" the copy without a deletion, because of `deletions: ignore`"
	}
	if scan.NeedsAccept {
		text += "; the deletions wait for `outlog capture accept " + human.ShellQuote(spec.Table) + "`"
	}
	return text
}

// renamedColumnAdvice points out entries of the setting `renamed` that are ignored, and column
// changes that may need such an entry.
func renamedColumnAdvice(spec capture.Spec, scan capture.Measurement) (advice []string) {
	for _, entry := range scan.IgnoredRenames {
		advice = append(advice, "renamed: { "+entry+" } is ignored, "+
			"because the old column was not captured or the table lacks the new one; correct or remove it")
	}

	if scan.Lost != nil {
		warning := fmt.Sprintf("the table has lost %s and gained %s, "+
			"so a row gets an update unless it is unchanged under every possible rename; ",
			strings.Join(scan.Lost, ", "), strings.Join(scan.Gained, ", "))
		if spec.Renamed == nil {
			warning += "add renamed: { OLD: NEW }, or renamed: {} if nothing was renamed"
		} else {
			warning += "renamed applies only once, so add OLD: NEW to it for a renamed column, " +
				"and OLD: null for a dropped one"
		}
		advice = append(advice, warning)
	}
	return advice
}
