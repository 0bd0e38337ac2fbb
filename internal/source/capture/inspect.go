package capture

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/pages"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/base/sqlcode"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
	"outlog/store"
)

// This file reads tables without storing anything, for `outlog init` and `outlog check`.

// Validate returns an *appfile.TableError if a table cannot be captured as specified. It returns
// nil if the table is missing or the file cannot be read.
func Usable(ctx context.Context, file *appfile.Reader, spec Spec) error {
	reader := newTableReader(file, spec, capturestate.Record{})
	if err := reader.read(ctx, nil, nil); errors.Is(err, appfile.ErrTable) {
		return err
	}
	return nil
}

// Measurement is the result of a dry run of a scan.
type Measurement struct {
	Rows    int64
	Took    time.Duration // The CPU time for reading the whole table.
	Columns []string      // The captured columns.
	Key     []string      // The captured columns that identify a row.
	Dropped []string      // The listed columns that the table no longer has.
	Others  []string      // The table's other columns.
	Secret  []string      // The captured columns that may hold secrets.

	// Rowid is the name of an uncaptured column that the copy stores anyway, because it is each
	// row's position. It is empty if there is no such column.
	Rowid string

	// UnstoredKey lists the uncaptured columns by which the table is ordered. Only copies from
	// older versions store them.
	UnstoredKey []string

	// Unlisted columns are no longer captured, but some rows of the copy still have them.
	Unlisted []string

	Method Method
	Why    string        // It explains why Method is ByRows.
	Cost   time.Duration // The CPU time of the scan that follows a small commit.

	// Migrated is true if some rows of the copy have other columns than the table. Lost and Gained
	// are set only in that case.
	Migrated bool

	// These fields count the events of the next scan, and the deletions that make no event because
	// Spec.Deletions is Ignore.
	Creations, Updates, Deletions, Forgotten int64

	// NeedsAccept is true if the deletions, ignored or not, will be held for an operator.
	NeedsAccept bool

	// Lost and Gained list the columns that a migration has removed and added. Any gained column
	// may be a lost column under a new name.
	Lost, Gained []string

	// IgnoredRenames lists the entries of Spec.Renamed that name an unknown column.
	Ignored []string
}

// Method is how a scan finds the rows that have changed.
type Method string

// The methods, from cheapest to most expensive.
const (
	ByLog   Method = "wal"   // Read the pages that were added to the write-ahead log.
	BySweep Method = "sweep" // Hash all pages of the table, and read the pages that differ.
	ByRows  Method = "rows"  // Read every row.
)

// Peer is another captured table of the same file.
type Peer struct {
	Spec   Spec
	Record capturestate.Record
}

// Measure reads a table as the first scan of a start does. r is its record in db, or an empty one.
func Measure(ctx context.Context, file *appfile.Reader, spec Spec, db *store.DB, r capturestate.Record, peers ...Peer) (m Measurement, err error) {
	s := newTable(file, spec, db, r)
	var logged bool
	err = s.read(ctx, nil, func(_ context.Context, at appfile.Snapshot) error { logged = at.WAL; return nil })
	if err != nil {
		return m, err
	}
	sh := s.schema
	p, w := sh.planLayouts(r.Layouts, spec.Renamed), newTableWalker(sh)
	m = Measurement{Columns: sh.liveColumns, Key: sh.Columns[:sh.KeyCount], Dropped: sh.droppedColumns, Others: sh.uncapturedColumns, Secret: sh.secretColumns(spec.Table), Ignored: p.ignoredRenames}
	m.Rowid = sh.storedRowid
	m.UnstoredKey = sh.unstoredKey
	var sample *rowChange
	meter := startCPUMeter()
	err = w.forEachBatch(ctx, &s.tableReader, func(p *rowBatch) error {
		m.Rows += int64(p.len())
		if sample == nil && p.len() > 0 {
			first := p.at(0)
			first.values = slices.Clone(first.values)
			sample = &rowChange{id: aggregateID(first.key()), after: sh.decodeRow(first, rowImage{})}
		}
		return nil
	})
	m.Took = meter.cost(0)
	if err != nil {
		return m, err
	}
	if sample != nil {
		_, err = s.buildEvents(ctx, sh, []*rowChange{sample}) // tries the lookups
	}
	if err != nil {
		return m, err
	}
	m.estimateCost(w, file, logged)
	if len(p.layouts) == 1 && r.FirstScan != firstScanDone {
		return m, nil
	}
	if err := s.addPeer(ctx, s); err != nil {
		return m, err
	}
	s.copy.layouts = p.layouts
	err = m.countNextEvents(ctx, &scan{table: s, schema: sh, plan: p, record: r}, peers)
	if kindForNewRow(r) != kindCreated {
		m.Creations = 0
	}
	return m, err
}

// addPeer counts the copy of one of the file's tables, and shows it to the guard.
func (t *table) addPeer(ctx context.Context, peer *table) error {
	t.peers = append(t.peers, peer)
	r := peer.inputs.record
	peer.copy.rowCount, peer.copy.baselineRows = r.Rows, r.Rows // a log that an older version has left knows only this number
	if r.FirstScan != firstScanDone {
		return nil
	}
	if err := peer.copy.loadCounts(ctx); err != nil && sqlcode.Of(err)&0xff != sqlite3.SQLITE_ERROR {
		return err
	}
	return nil
}

// minScanCost is about what a scan of one page costs.
const minScanCost = time.Millisecond

// estimateCost sets the method and its cost, after a walk of the whole table.
func (m *Measurement) estimateCost(w *tableWalker, file *appfile.Reader, logged bool) {
	switch {
	case w.tree == nil:
		m.Method = ByRows
		m.Why = w.fallbackReason
		m.Cost = 2 * m.Took // the copy is read too
	case logged:
		m.Method, m.Cost = ByLog, minScanCost
	default:
		meter := startCPUMeter()
		for w.startScan(pages.Changes{Incomplete: true}); w.tree.IsSweeping(); {
			w.tree.Sweep(file)
		}
		m.Method, m.Cost = BySweep, minScanCost+meter.cost(0)
	}
}

// countNextEvents counts the events of the next scan.
func (m *Measurement) countNextEvents(ctx context.Context, s *scan, peers []Peer) error {
	copy, p := &s.copy, s.plan
	for i, pairing := range p.mappings {
		if s.schema.matchesLayout(p.layouts[i]) {
			continue
		}
		used, err := store.Found(private.Reader(copy.db).QueryRowContext(ctx, `SELECT 1 FROM capture_rows WHERE source = ? AND layout = ? LIMIT 1`, copy.tableID, i), new(int))
		if err != nil {
			return err
		}
		if !used {
			continue
		}
		m.Migrated = true
		if pairing.lost != nil && pairing.gained != nil {
			m.Lost, m.Gained = pairing.lost, pairing.gained
		}
		for _, name := range p.layouts[i].CurrentNames() {
			if columnIndex(s.schema.uncapturedColumns, name) >= 0 && columnIndex(m.Unlisted, name) < 0 {
				m.Unlisted = append(m.Unlisted, name)
			}
		}
	}
	gone, sh := copy.rowCount, s.schema
	hasIDs, err := capturestate.HasIDTable(ctx, private.Reader(copy.db))
	if err != nil {
		return err
	}
	query := selectByIDs
	if !hasIDs {
		query = selectByIDsLegacy
	}
	err = newTableWalker(sh).forEachBatch(ctx, &s.tableReader, func(part *rowBatch) error {
		list, ids := make([]packedRow, part.len()), make([]string, part.len())
		for i := range ids {
			list[i], ids[i] = part.at(i), aggregateID(part.at(i).key())
		}
		copied, err := copy.loadByID(ctx, query, ids)
		if err != nil {
			return err
		}
		for i, id := range ids {
			if old := copied[id]; old != nil && old.layout >= int64(len(p.layouts)) { // a running service has just stored it
				old.layout, old.data = p.current, list[i].values
			}
		}
		rivals, err := s.findIDCollisions(ctx, list, ids, copied)
		for i := 0; i < len(ids) && err == nil; i++ {
			if rivals[i] {
				continue
			}
			switch old := copied[ids[i]]; {
			case old == nil:
				m.Creations++
			case old.layout == p.current && bytes.Equal(old.data, list[i].values):
				gone--
			default:
				var e copyEdit
				if e, err = s.editForRow(ids[i], old, list[i]); e.change != nil {
					m.Updates++
				}
				gone--
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	if gone <= 0 {
		return nil
	}
	m.Deletions = gone
	if s.Deletions == Ignore {
		m.Deletions, m.Forgotten = 0, gone
	}
	for _, peer := range peers {
		if err := s.addPeer(ctx, newTable(s.file, peer.Spec, copy.db, peer.Record)); err != nil {
			return err
		}
	}
	err = s.checkMassDeletion(ctx, gone, platform.FileID(s.file.Name()))
	if _, m.NeedsAccept = errors.AsType[needsAcceptError](err); m.NeedsAccept {
		return nil
	}
	return err
}

// Candidate describes a table that `outlog init` can offer for capture.
type Candidate struct {
	Name    string
	Rows    int64
	Key     []string
	Chosen  bool     // Key is one of several unique indexes, so the settings must name it.
	Columns []string // The columns that are not in the key.
	Secret  []string // The columns that may hold secrets, including key columns.
	Problem string   // Why the table cannot be captured, or "" if it can.
}

// Candidates describes each of the application's tables.
func Candidates(ctx context.Context, file *appfile.Reader) (list []Candidate, err error) {
	names, err := TableNames(ctx, file)
	if err != nil {
		return list, err
	}
	for i := range names {
		c, s := Candidate{Name: names[i]}, newTableReader(file, Spec{Table: names[i], All: true}, capturestate.Record{})
		err = intake.WhileBusy(ctx, func() error {
			return file.Read(ctx, func(ctx context.Context, at appfile.Snapshot) error {
				keys, _ := uniqueKeys(ctx, at, c.Name) // the next read reports an error
				if c.Chosen = len(keys) > 1 && !keys[0].isPrimary; c.Chosen {
					s.Key = keys[0].columns
				}
				return nil
			})
		})
		if err == nil {
			err = s.read(ctx, nil, func(ctx context.Context, at appfile.Snapshot) error {
				// An index may need a collation that only the application has.
				return at.QueryRowContext(ctx, `SELECT count(*) FROM `+quoteName(c.Name)+` NOT INDEXED`).Scan(&c.Rows)
			})
		}
		if unfit, ok := errors.AsType[*appfile.TableError](err); ok {
			c.Problem, err = unfit.Problem, nil
		} else if err == nil {
			c.Key, c.Columns = s.schema.Columns[:s.schema.KeyCount], s.schema.Columns[s.schema.KeyCount:]
			c.Secret = s.schema.secretColumns(c.Name)
		}
		list = append(list, c)
		if err != nil {
			return list, err
		}
	}
	return list, nil
}

// shadowTableSuffix matches the suffix of a shadow table, in which a virtual table keeps its data.
var shadowTableSuffix = regexp.MustCompile(`_(config|content|data|docsize|idx|node|parent|rowid|segdir|segments|stat)$`)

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
		suffix := shadowTableSuffix.FindString(name)
		return suffix != "" && slices.Contains(virtual, strings.TrimSuffix(name, suffix))
	}), err
}
