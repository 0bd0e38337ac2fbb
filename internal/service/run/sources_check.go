package run

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
	"outlog/node"
	"outlog/store"
)

// SourceReport is about an application's file.
type SourceReport struct {
	Path   string   `json:"path"`
	State  string   `json:"state"`
	Advice []string `json:"advice,omitempty"`
}

// firstRows reads the oldest rows of an application's file, and closes it.
func (c *Config) firstRows(ctx context.Context, path string) (intake.Batch, error) {
	source, err := c.source(path, nil)
	if err != nil {
		return intake.Batch{}, err
	}
	batch, err := source.Read(ctx, math.MinInt64)
	return batch, errors.Join(c.withoutOutbox(path, err), source.Close())
}

// checkSource reads a file once, as a start would.
func (c *Config) checkSource(ctx context.Context, path string) (SourceReport, bool) {
	s := SourceReport{Path: path}
	var batch intake.Batch
	var unused bool // there is no outbox table, and none is needed
	err := folderExists(path)
	switch {
	case err == nil && !c.readsOutbox(path):
		s.State, unused = "only its captured tables are read, because outbox is false", true
	case err == nil:
		batch, err = c.firstRows(ctx, path)
		s.State = fmt.Sprintf("can be read; %d rows in the outbox table", len(batch.Rows))
		if len(batch.Rows) > 0 && batch.Rows[len(batch.Rows)-1].Number < batch.Last {
			s.State = fmt.Sprintf("can be read; more than %d rows in the outbox table", len(batch.Rows))
		}
	}
	switch {
	case errors.Is(err, appfile.ErrOwned):
		s.State = "is being read by a running outlog"
	case errors.Is(err, intake.ErrAbsent) && c.outboxOptional(path) && isThere(path) && c.outboxWasRead(ctx, path):
		s.State = withoutAdvice(err) + "; outlog has read that table before, and waits for it. " + onlyCapture
		return s, true
	case errors.Is(err, intake.ErrAbsent) && c.outboxOptional(path) && isThere(path):
		s.State, unused = "only its captured tables are read, because "+withoutAdvice(err), true
	case errors.Is(err, intake.ErrAbsent):
		s.State = err.Error() + "; outlog waits for it"
		return s, true
	case err != nil:
		s.State = err.Error()
		return s, false
	}
	mayBeUnused := unused || (errors.Is(err, appfile.ErrOwned) && c.outboxOptional(path))
	switch {
	case !mayBeUnused && c.RemoveRows != nil && !*c.RemoveRows:
		s.Advice = append(s.Advice, "delivered rows stay in the table, because remove_rows is false")
	case !mayBeUnused && c.RemoveRows == nil && batch.Shared != "":
		s.Advice = append(s.Advice, "delivered rows stay in the table, because "+batch.Shared+"; `remove_rows: true` lets outlog delete them")
	}
	if platform.Journal(path) == platform.RollbackJournal {
		s.Advice = append(s.Advice, "it has a rollback journal: `sqlite3 -cmd "+human.Word(".timeout 5000")+" "+human.Word(path)+" "+human.Word("PRAGMA journal_mode=wal")+"` lets the application write while others read, and a busy timeout of 5 s in the application makes it wait instead of fail")
	}
	return s, true
}

// outboxWasRead reports whether the log expects a file to have an outbox table.
func (c *Config) outboxWasRead(ctx context.Context, path string) bool {
	db, err := store.OpenReader(ctx, node.DatabasePath(c.Dir))
	if err != nil { // Check reports that
		return false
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
