package cli

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"

	"outlog/internal/appfile"
	"outlog/internal/intake"
	"outlog/store"
)

// trimCmd removes rows that `outlog run` could not, because the application is never idle.
type trimCmd struct {
	dataDir
	jsonFlag
	Table string `placeholder:"NAME" help:"Name of the outbox table, if it is another one (outbox)."`
}

// Run works whether or not a node is running.
func (c *trimCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	files, err := takenFrom(ctx, db)
	if err != nil {
		return err
	}
	trimmed := []trimmedFile{}
	for _, path := range files {
		n, err := c.trim(ctx, db, path)
		if errors.Is(err, intake.ErrAbsent) { // moved, or not there any more
			fmt.Fprintf(out.Err, "%s: %v\n", path, err)
			continue
		}
		if err != nil {
			return err
		}
		trimmed = append(trimmed, trimmedFile{path, n})
	}
	if c.JSON {
		return writeJSON(out.Out, trimDocument{trimmed})
	}
	if len(trimmed) == 0 {
		fmt.Fprintln(out.Out, "no application's rows come into this log")
	}
	for _, f := range trimmed {
		fmt.Fprintf(out.Out, "%s: %d rows removed\n", f.File, f.Rows)
	}
	return nil
}

// trimDocument is the output of --json.
type trimDocument struct {
	Trimmed []trimmedFile `json:"trimmed"`
}

type trimmedFile struct {
	File string `json:"file"`
	Rows int64  `json:"rows"` // removed
}

// takenFrom lists the files whose rows come into a log.
func takenFrom(ctx context.Context, db *store.DB) ([]string, error) {
	takes, err := hasIntake(ctx, db)
	if err != nil || !takes {
		return nil, err
	}
	return store.All(ctx, db.Reader(), func(r *sql.Rows, s *string) error { return r.Scan(s) }, `SELECT name FROM intake_sources ORDER BY name`)
}

func (c *trimCmd) trim(ctx context.Context, db *store.DB, path string) (int64, error) {
	file, err := appfile.New(appfile.Options{Path: path, Table: c.Table, Trim: true})
	if err != nil {
		return 0, err
	}
	n, _, err := intake.Trim(ctx, db, file, math.MaxInt64)
	return n, errors.Join(err, file.Close())
}
