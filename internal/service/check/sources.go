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
	"outlog/internal/service/settings"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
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
func FirstRows(ctx context.Context, c *settings.Config, path string) (intake.Batch, error) {
	source, err := c.Source(path, nil)
	if err != nil {
		return intake.Batch{}, err
	}
	batch, err := source.Read(ctx, math.MinInt64)
	return batch, errors.Join(c.WithoutOutbox(path, err), source.Close())
}

// checkSource reads an application's file once, as a start would. It also reports whether the file
// is usable, which includes a file that may be created later.
func checkSource(ctx context.Context, c *settings.Config, path string) (SourceReport, bool) {
	s := SourceReport{Path: path}
	var batch intake.Batch
	var unused bool // there is no outbox table, and none is needed
	err := FolderExists(path)
	switch {
	case err == nil && !c.ReadsOutbox(path):
		s.State, unused = "only its captured tables are read, because outbox is false", true
	case err == nil:
		batch, err = FirstRows(ctx, c, path)
		rows := human.Count(int64(len(batch.Rows)), "row", "rows")
		if batch.HasMore() {
			rows = "more than " + rows
		}
		s.State = "can be read; " + rows + " in the outbox table"
		if advice := firstStart(c, batch); advice != "" {
			s.Advice = append(s.Advice, advice)
		}
	}
	switch {
	case errors.Is(err, appfile.ErrOwned):
		s.State = "is being read by a running outlog, so it was not checked; `outlog status` shows its state"
	case errors.Is(err, intake.ErrAbsent) && c.OutboxOptional(path) && platform.Exists(path) && outboxWasRead(ctx, c, path):
		s.State = withoutAdvice(err) + "; outlog has read that table before, and waits for it. " + settings.OnlyCapture
		return s, true
	case errors.Is(err, intake.ErrAbsent) && c.OutboxOptional(path) && platform.Exists(path):
		s.State, unused = "only its captured tables are read, because "+withoutAdvice(err), true
	case errors.Is(err, intake.ErrAbsent):
		s.State = err.Error() + "; outlog waits for it"
		return s, true
	case err != nil:
		s.State = err.Error()
		return s, false
	}
	mayBeUnused := unused || (errors.Is(err, appfile.ErrOwned) && c.OutboxOptional(path))
	switch {
	case !mayBeUnused && c.RemoveRows != nil && !*c.RemoveRows:
		s.Advice = append(s.Advice, "delivered rows stay in the table, because remove_rows is false")
	case !mayBeUnused && c.RemoveRows == nil && batch.Shared != "":
		s.Advice = append(s.Advice, "delivered rows stay in the table, because "+batch.Shared+"; `remove_rows: true` lets outlog delete them")
	}
	if platform.JournalFormat(path) == platform.RollbackJournal {
		s.Advice = append(s.Advice, "it has a rollback journal: `sqlite3 -cmd "+human.ShellQuote(".timeout 5000")+" "+human.ShellQuote(path)+" "+human.ShellQuote("PRAGMA journal_mode=wal")+"` lets the application write while others read, and a busy timeout of 5 s in the application makes it wait instead of fail")
	}
	return s, true
}

// firstStartAdvice warns if the first start would skip a file's existing rows, or needs --from to
// decide. Otherwise it returns "".
func firstStart(c *settings.Config, oldest intake.Batch) string {
	switch {
	case len(oldest.Rows) == 0 || platform.Exists(node.DatabasePath(c.Dir)):
		return ""
	case c.From == intake.Now:
		return "the first start skips these rows, because of --from now"
	case c.From == "" && oldest.HasManyRows():
		return "the first start needs --from beginning to deliver these rows, or --from now to skip them"
	}
	return ""
}

// outboxWasRead reports whether the log shows that a file's outbox table has been read before.
func outboxWasRead(ctx context.Context, c *settings.Config, path string) bool {
	db, err := store.OpenReader(ctx, node.DatabasePath(c.Dir))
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
		return fmt.Errorf("there is no folder %s for the application's %s; correct the path, or start the application first", folder, filepath.Base(path))
	}
	return nil
}
