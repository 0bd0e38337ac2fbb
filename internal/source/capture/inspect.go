package capture

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"outlog/internal/source/appfile"
	"outlog/internal/source/captured"
	"outlog/internal/source/intake"
	"outlog/store"
)

// This file reads tables without storing anything, for `outlog init` and `outlog check`.

// Usable returns an *appfile.TableError if a table cannot be captured as specified. A table that
// is missing, or a file that cannot be read, is no such error.
func Usable(ctx context.Context, file *appfile.Reader, spec Spec) error {
	s := newSource(file, spec, nil)
	if err := s.read(ctx, nil); errors.Is(err, appfile.ErrTable) {
		return err
	}
	return nil
}

// Measurement is the result of a scan that stores nothing.
type Measurement struct {
	Rows    int64
	Took    time.Duration
	Columns []string // that are captured
	Others  []string // that are not
	Secret  []string // captured columns that may hold secrets

	// Migrated says that rows of the copy have other columns than the table. Only then are Updates,
	// Lost and Gained set.
	Migrated bool
	Updates  int64 // rows for which the next scan makes an update
	// Each of the Gained columns may be any of the Lost ones under another name.
	Lost, Gained []string
	// Ignored lists the entries of Spec.Renamed that name an unknown column.
	Ignored []string
}

// Measure reads a table as a scan does. r is its record in db, or an empty one.
func Measure(ctx context.Context, file *appfile.Reader, spec Spec, db *store.DB, r captured.Record) (m Measurement, err error) {
	s := newSource(file, spec, r.AllColumns)
	if err := s.read(ctx, nil); err != nil {
		return m, err
	}
	p := s.shape.plan(r.Layouts, spec.Renamed)
	m.Columns, m.Others, m.Secret, m.Ignored = s.shape.Columns, s.shape.others, s.shape.secrets(spec.Table), p.ignored
	meter := startMeter()
	err = s.walk(ctx, s.shape, func(c *chunk) error {
		m.Rows += int64(c.len())
		return nil
	})
	if m.Took = meter.cost(0); err != nil || len(p.layouts) == 1 {
		return m, err
	}
	return m, m.foresee(ctx, &s, &tableCopy{db: db, source: r.ID, layouts: p.layouts}, p)
}

// foresee counts the updates of the next scan, if the copy has rows with other columns.
func (m *Measurement) foresee(ctx context.Context, s *source, copy *tableCopy, p plan) error {
	for i, pairing := range p.pairings {
		if s.shape.is(p.layouts[i]) {
			continue
		}
		used, err := store.Found(copy.db.Reader().QueryRowContext(ctx, `SELECT 1 FROM capture_rows WHERE source = ? AND layout = ? LIMIT 1`, copy.source, i), new(int))
		if err != nil {
			return err
		}
		if m.Migrated = m.Migrated || used; used && pairing.lost != nil && pairing.gained != nil {
			m.Lost, m.Gained = pairing.lost, pairing.gained
		}
	}
	if !m.Migrated {
		return nil
	}
	return s.walk(ctx, s.shape, func(c *chunk) error {
		ids := c.ids()
		copied, err := copy.load(ctx, ids)
		for i := 0; i < len(ids) && err == nil; i++ {
			// A running service may have stored the row with a layout that is newer than the plan.
			if old := copied[ids[i]]; old != nil && old.layout < int64(len(p.layouts)) {
				var before state
				if before, err = copy.stateOf(old); err == nil && p.pairings[old.layout].changed(before, state{s.shape.Layout, unpack(c.at(i).values)}) != nil {
					m.Updates++
				}
			}
		}
		return err
	})
}

// Delays returns how long after a commit its event is in the log, given the time that a scan of all
// tables of the file takes: when the file was idle before, and at most when it is busy.
func Delays(scan time.Duration) (idle, busy time.Duration) {
	return gather + scan, max(gather, restFactor*scan) + 2*scan
}

// Candidate is a table of an application's file.
type Candidate struct {
	Name    string
	Rows    int64
	Key     []string
	Columns []string // without those of the key
	Secret  []string // the columns that may hold secrets, with those of the key
	Problem string   // why it cannot be captured, "" if it can
}

// Candidates lists the tables of a file, without those that belong to SQLite.
func Candidates(ctx context.Context, file *appfile.Reader) (list []Candidate, err error) {
	names, err := TableNames(ctx, file)
	for i := 0; i < len(names) && err == nil; i++ {
		c, s := Candidate{Name: names[i]}, newSource(file, Spec{Table: names[i], All: true}, nil)
		err = s.read(ctx, func(ctx context.Context, at appfile.Snapshot) error {
			return at.QueryRowContext(ctx, `SELECT count(*) FROM `+quote(c.Name)).Scan(&c.Rows)
		})
		if unfit, ok := errors.AsType[*appfile.TableError](err); ok {
			c.Problem, err = unfit.Problem, nil
		} else if err == nil {
			c.Key, c.Columns = s.shape.Columns[:s.shape.Keys], s.shape.Columns[s.shape.Keys:]
			c.Secret = s.shape.secrets(c.Name)
		}
		list = append(list, c)
	}
	return list, err
}

// storesVirtual matches the last part of the name of a table that holds the data of a virtual table.
var storesVirtual = regexp.MustCompile(`_(config|content|data|docsize|idx|node|parent|rowid|segdir|segments|stat)$`)

// TableNames returns the names of the application's tables.
func TableNames(ctx context.Context, file *appfile.Reader) (names []string, err error) {
	const tables = `SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite\_%' ESCAPE '\'`
	var virtual []string
	err = intake.WhileBusy(ctx, func() error {
		return file.Read(ctx, func(ctx context.Context, at appfile.Snapshot) (err error) {
			if names, err = store.All(ctx, at, scanText, tables+` ORDER BY name`); err == nil {
				virtual, err = store.All(ctx, at, scanText, tables+` AND rootpage = 0`)
			}
			return err
		})
	})
	return slices.DeleteFunc(names, func(name string) bool {
		suffix := storesVirtual.FindString(name)
		return suffix != "" && slices.Contains(virtual, strings.TrimSuffix(name, suffix))
	}), err
}
