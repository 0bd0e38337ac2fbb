package run

import (
	"context"
	"errors"
	"fmt"
	"os"

	"outlog/internal/appfile"
	"outlog/internal/intake"
)

// SourceReport is about an application's file.
type SourceReport struct {
	Path   string   `json:"path"`
	State  string   `json:"state"`
	Advice []string `json:"advice,omitempty"`
}

// firstRows reads the oldest rows of an application's file, and closes it.
func (c *Config) firstRows(ctx context.Context, path string) (intake.Batch, error) {
	source, err := appfile.New(appfile.Options{Path: path, Table: c.Table, Columns: c.Columns, AllowNetworkFS: c.AllowNetworkFS})
	if err != nil {
		return intake.Batch{}, err
	}
	batch, err := source.Read(ctx, intake.Place{})
	return batch, errors.Join(err, source.Close())
}

// checkSource takes one look at a file, as a start would.
func (c *Config) checkSource(ctx context.Context, path string) (SourceReport, bool) {
	s := SourceReport{Path: path}
	err := folderExists(path)
	if err == nil {
		var batch intake.Batch
		batch, err = c.firstRows(ctx, path)
		s.State = fmt.Sprintf("can be read; %d rows in the outbox table", len(batch.Rows))
		if len(batch.Rows) > 0 && batch.Rows[len(batch.Rows)-1].Number < batch.Last {
			s.State = fmt.Sprintf("can be read; more than %d rows in the outbox table", len(batch.Rows))
		}
	}
	switch {
	case errors.Is(err, appfile.ErrOwned):
		s.State = "is being read by a running outlog"
	case errors.Is(err, intake.ErrAbsent):
		s.State = err.Error() + "; outlog waits for it"
		return s, true
	case err != nil:
		s.State = err.Error()
		return s, false
	}
	mode := journal(path)
	if !c.keeps() && !appfile.CanRemove(mode != rollback) {
		s.Advice = append(s.Advice, "taken rows stay in it on this system until you run `outlog trim`")
	}
	if mode == rollback {
		s.Advice = append(s.Advice, "it has a rollback journal: `sqlite3 "+path+" 'PRAGMA journal_mode=wal'` lets the application write while others read, and a busy timeout of 5 s in the application makes it wait instead of fail")
	}
	return s, true
}

// Values of the file format's version in the header of an SQLite file.
const (
	rollback = 1
	versions = 18 // offset of the writer's
)

func journal(path string) byte {
	f, err := os.Open(path)
	if err != nil {
		return 0
	}
	defer f.Close()
	var version [1]byte
	_, _ = f.ReadAt(version[:], versions)
	return version[0]
}
