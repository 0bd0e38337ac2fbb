package check

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/run/appfile"
	"outlog/internal/run/claims"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/node"
	"outlog/store"
)

// SourceReport is the result of checking one of the application's files.
type SourceReport struct {
	Path   string   `json:"path"`
	Tenant string   `json:"tenant,omitempty"`
	State  string   `json:"state"`
	Advice []string `json:"advice,omitempty"`
}

// FirstRows reads the oldest rows of an application's file, and closes it.
func FirstRows(ctx context.Context, config *settings.Config, path string) (intake.Batch, error) {
	source, err := config.NewSource(path, nil)
	if err != nil {
		return intake.Batch{}, err
	}
	batch, err := source.Read(ctx, math.MinInt64)
	return batch, errors.Join(config.WithOnlyCaptureAdvice(path, err), source.Close())
}

// checkSource reads an application's file once, as a start would. It also reports whether the file
// is usable, which includes a file that may be created later.
func checkSource(ctx context.Context, config *settings.Config, path string) (SourceReport, bool) {
	if err := FolderExists(path); err != nil {
		return SourceReport{Path: path, State: err.Error()}, false
	}
	if !config.ReadsOutbox(path) {
		return captureOnlyReport(path, "outbox is false"), true
	}

	report := SourceReport{Path: path}
	batch, err := FirstRows(ctx, config, path)
	if advice := firstStartAdvice(config, batch); advice != "" {
		report.Advice = append(report.Advice, advice)
	}

	switch {
	case errors.Is(err, appfile.ErrOwned):
		report.State = "is being read by a running outlog, so it was not checked; `outlog status` shows its state"
		if !config.OutboxOptional(path) { // An optional outbox table may not exist at all.
			report.Advice = append(report.Advice, keptRowsAdvice(config, path, batch)...)
		}
	case errors.Is(err, intake.ErrAbsent):
		return missingOutboxReport(ctx, config, path, err), true
	case err != nil:
		report.State = err.Error()
		return report, false
	default:
		rows := human.Count(int64(len(batch.Rows)), "row", "rows")
		if batch.HasMore() {
			rows = "more than " + rows
		}
		report.State = "can be read; " + rows + " in the outbox table"
		report.Advice = append(report.Advice, keptRowsAdvice(config, path, batch)...)
	}

	report.Advice = append(report.Advice, journalModeAdvice(path)...)
	return report, true
}

// missingOutboxReport describes a file that does not exist, or has no outbox table. readErr says
// which of the two.
func missingOutboxReport(ctx context.Context, config *settings.Config, path string, readErr error) SourceReport {
	lacksOptionalTable := config.OutboxOptional(path) && platform.Exists(path)
	if !lacksOptionalTable {
		return SourceReport{Path: path, State: readErr.Error() + "; outlog waits for it"}
	}

	problem := withoutAdvice(readErr)
	if outboxWasRead(ctx, config, path) {
		state := problem + "; outlog has read that table before, and waits for it. " + settings.OnlyCaptureAdvice
		return SourceReport{Path: path, State: state}
	}
	return captureOnlyReport(path, problem)
}

// captureOnlyReport describes a file from which no outbox table is read, for the given reason.
func captureOnlyReport(path, reason string) SourceReport {
	return SourceReport{
		Path:   path,
		State:  "only its captured tables are read, because " + reason,
		Advice: journalModeAdvice(path),
	}
}

// keptRowsAdvice says why delivered rows stay in the outbox table. It returns nil if outlog deletes
// them.
func keptRowsAdvice(config *settings.Config, path string, batch intake.Batch) []string {
	const prefix = "delivered rows stay in the table, because "
	switch {
	case config.RemoveRows != nil && !*config.RemoveRows:
		return []string{prefix + "remove_rows is false"}
	case batch.Shared != "" && config.Claimant().YieldsTo(path) != "":
		return []string{prefix + batch.Shared + "; " + claims.OtherDirAdvice}
	case config.RemoveRows == nil && batch.Shared != "":
		return []string{prefix + batch.Shared + "; `remove_rows: true` lets outlog delete them"}
	}
	return nil
}

// journalModeAdvice warns of a file that uses a rollback journal. It is not one of Report.Warnings, because
// the application may have a busy timeout, which outlog cannot see.
func journalModeAdvice(path string) []string {
	if platform.JournalFormat(path) != platform.RollbackJournal {
		return nil
	}

	command := fmt.Sprintf("sqlite3 -cmd %s %s %s",
		human.ShellQuote(".timeout 5000"), human.ShellQuote(path), human.ShellQuote("PRAGMA journal_mode=wal"))
	return []string{"warning: it has a rollback journal, so the application's commits can fail while outlog reads; " +
		"run `" + command + "`, or set a busy timeout of 5 s in the application"}
}

// firstStartAdvice warns if the first start would skip a file's existing rows, or needs --from to
// decide. Otherwise it returns "".
func firstStartAdvice(config *settings.Config, oldestRows intake.Batch) string {
	switch {
	case len(oldestRows.Rows) == 0 || platform.Exists(node.DatabasePath(config.Dir)):
		return ""
	case config.From == intake.Now:
		return "the first start skips these rows, because of --from now"
	case config.From == "" && (oldestRows.HasManyRows() || oldestRows.MayBeSent()):
		return "the first start needs --from beginning to deliver these rows, or --from now to skip them"
	}
	return ""
}

// outboxWasRead reports whether the log shows that a file's outbox table has been read before.
func outboxWasRead(ctx context.Context, config *settings.Config, path string) bool {
	db, err := store.OpenAnyVersion(ctx, node.DatabasePath(config.Dir))
	if err != nil {
		return false // ConfigAfterOverlap reports a log that cannot be opened.
	}
	defer db.Close()

	read, _ := intake.WasRead(ctx, db, platform.Absolute(path))
	return read
}

// withoutAdvice returns the part of an error that says what is wrong.
func withoutAdvice(err error) string {
	text, _, _ := strings.Cut(err.Error(), "; ")
	return text
}

// FolderExists returns an error if the folder of an application's file is missing. outlog can wait
// for the file, but must not create the folder along with its data directory: an application that
// runs as another user could not access that folder.
func FolderExists(path string) error {
	if folder := filepath.Dir(path); !platform.Exists(folder) {
		return fmt.Errorf("there is no folder %s for the application's %s; "+
			"correct the path, or start the application first", folder, filepath.Base(path))
	}
	return nil
}
