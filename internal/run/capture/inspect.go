package capture

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// This file reads tables without storing anything, for `outlog init` and `outlog check`.

// Validate returns an *appfile.TableError if a table cannot be captured as specified. It returns
// nil if the table is missing or the file cannot be read.
func Validate(ctx context.Context, file *appfile.Reader, spec Spec) error {
	reader := newTableReader(file, spec, capturestate.Record{})
	if err := reader.read(ctx, nil, nil); errors.Is(err, appfile.ErrTable) {
		return err
	}
	return nil
}

// Measurement is the result of a dry run of a scan.
type Measurement struct {
	Rows          int64
	ReadTime      time.Duration // The CPU time for reading the whole table.
	Columns       []string      // The captured columns.
	Key           []string      // The captured columns that identify a row.
	Uncaptured    []string      // The table's other columns.
	SecretColumns []string      // The captured columns that may hold secrets.

	// Rowid is the name of an uncaptured column that the copy stores anyway, because it is each
	// row's position. It is empty if there is no such column.
	Rowid string

	// UnstoredKey lists the uncaptured columns by which the table is ordered. Only copies from
	// older versions store them.
	UnstoredKey []string

	// Unlisted columns are no longer captured, but some rows of the copy still have them.
	Unlisted []string

	Method         Method
	FallbackReason string        // It explains why Method is ByRows.
	ScanCost       time.Duration // The CPU time of the scan that follows a small commit.

	// Migrated is true if some rows of the copy have other columns than the table. Lost and Gained
	// are set only in that case.
	Migrated bool

	// These fields count the events of the next scan, and the deletions that make no event because
	// Spec.Deletions is Ignore.
	Creations, Updates, Deletions, IgnoredDeletions int64

	// NeedsAccept is true if the deletions, ignored or not, will be held for an operator.
	NeedsAccept bool

	// Lost and Gained list the columns that a migration has removed and added. Any gained column
	// may be a lost column under a new name.
	Lost, Gained []string

	// IgnoredRenames lists the entries of Spec.Renamed that name an unknown column.
	IgnoredRenames []string
}

// Method is how a scan finds the rows that have changed.
type Method string

// The methods, from cheapest to most expensive.
const (
	ByWAL   Method = "wal"   // Read the pages that were added to the write-ahead log.
	BySweep Method = "sweep" // Hash all pages of the table, and read the pages that differ.
	ByRows  Method = "rows"  // Read every row.
)

// Peer is another captured table of the same file.
type Peer struct {
	Spec   Spec
	Record capturestate.Record
}

// Measure is the dry run of `outlog check`. It reads a whole table, and predicts the cost and the
// events of its next scan. record is the table's stored state in db, or the zero value if the table
// was never captured. peers are the file's other captured tables.
func Measure(
	ctx context.Context, file *appfile.Reader, spec Spec, db *store.Engine, record capturestate.Record, peers ...Peer,
) (m Measurement, err error) {
	t := newTable(file, spec, db, record)
	var hasWAL bool
	err = t.read(ctx, nil, func(_ context.Context, snap appfile.Snapshot) error {
		hasWAL = snap.WAL
		return nil
	})
	if err != nil {
		return m, err
	}

	schema := t.schema
	plan := schema.planLayouts(record.Layouts, spec.Renamed)
	m = Measurement{
		Columns:        schema.Columns,
		Key:            schema.Columns[:schema.KeyCount],
		Uncaptured:     schema.uncapturedColumns,
		SecretColumns:  schema.secretColumns(spec.Table),
		Rowid:          schema.storedRowid,
		UnstoredKey:    schema.unstoredKey,
		IgnoredRenames: plan.ignoredRenames,
	}

	walker := newTableWalker(schema)
	if err := m.readTable(ctx, &t.tableReader, walker); err != nil {
		return m, err
	}
	m.estimateCost(walker, file, hasWAL)

	// Before the first scan has ended, there is no complete copy to compare with.
	hasOlderLayouts := len(plan.layouts) > 1 // The copy was begun with other columns.
	isFirstScan := !hasOlderLayouts && record.FirstScan != firstScanDone
	if isFirstScan {
		return m, nil
	}

	if err := t.addPeer(ctx, t); err != nil { // The list of peers includes the table itself.
		return m, err
	}
	t.copy.layouts = plan.layouts
	err = m.predictNextScan(ctx, &scan{table: t, schema: schema, plan: plan, record: record}, peers)
	if kindForNewRow(record) != kindCreated { // An unfinished first scan skips new rows, or sends a snapshot.
		m.Creations = 0
	}
	return m, err
}

// readTable counts the table's rows, and measures the time to read them. It also builds an event
// from the first row, to check that the queries of the setting `lookup` work.
func (m *Measurement) readTable(ctx context.Context, reader *tableReader, walker *tableWalker) error {
	var sample *rowChange
	meter := startCPUMeter()
	err := walker.forEachBatch(ctx, reader, func(batch *rowBatch) error {
		m.Rows += int64(batch.len())
		if sample == nil && batch.len() > 0 {
			first := batch.at(0)
			first.values = slices.Clone(first.values) // The next batch reuses the buffer.
			sample = &rowChange{id: aggregateID(first.key()), after: walker.schema.decodeRow(first)}
		}
		return nil
	})
	m.ReadTime = meter.cost(0)
	if err != nil {
		return err
	}

	if sample == nil {
		return nil
	}
	_, err = reader.buildEvents(ctx, walker.schema, []*rowChange{sample})
	return err
}

// addPeer adds a table of the same file to t.peers, and loads the row counts of its copy. The check
// for mass deletions needs them to tell whether the whole file was emptied.
func (t *table) addPeer(ctx context.Context, peer *table) error {
	t.peers = append(t.peers, peer)

	record := peer.inputs.record
	peer.copy.rowCount, peer.copy.baselineRows = record.Rows, record.Rows
	if record.FirstScan != firstScanDone {
		return nil
	}

	// `outlog check` also reads a log before its migration, where loadCounts may fail. record.Rows then has to do.
	if err := peer.copy.loadCounts(ctx); err != nil && !isSQLError(err) {
		return err
	}
	return nil
}

// minScanCost is about what a scan of one page costs.
const minScanCost = time.Millisecond

// estimateCost works out how a scan will find the changed rows after a small commit, and how much
// CPU time that takes. The walker must have read the whole table.
func (m *Measurement) estimateCost(walker *tableWalker, file *appfile.Reader, hasWAL bool) {
	switch {
	case walker.tree == nil: // Changes cannot be found by page, so each scan reads every row.
		m.Method = ByRows
		m.FallbackReason = walker.fallbackReason
		m.ScanCost = 2 * m.ReadTime // A scan reads the copy too.
	case hasWAL: // The WAL says which pages have changed.
		m.Method, m.ScanCost = ByWAL, minScanCost
	default: // Each scan must hash all pages of the table, which is called a sweep. Time one.
		meter := startCPUMeter()
		walker.startScan(pages.Changes{Incomplete: true})
		for walker.tree.IsSweeping() {
			walker.tree.Sweep(file)
		}
		m.Method, m.ScanCost = BySweep, minScanCost+meter.cost(0)
	}
}

// predictNextScan counts the events that the next scan will make, and checks whether so many rows
// are gone that an operator will have to accept their deletion.
func (m *Measurement) predictNextScan(ctx context.Context, s *scan, peers []Peer) error {
	if err := m.compareLayouts(ctx, s); err != nil {
		return err
	}
	missing, err := m.compareRows(ctx, s)
	if err != nil {
		return err
	}
	if missing <= 0 {
		return nil
	}

	if s.Deletions == Ignore {
		m.IgnoredDeletions = missing
	} else {
		m.Deletions = missing
	}

	for _, peer := range peers {
		if err := s.addPeer(ctx, newTable(s.file, peer.Spec, s.copy.db, peer.Record)); err != nil {
			return err
		}
	}
	err = s.checkMassDeletion(ctx, missing, platform.FileID(s.file.Name()))
	if _, isHeld := errors.AsType[needsAcceptError](err); isHeld {
		m.NeedsAccept = true
		return nil
	}
	return err
}

// compareLayouts finds the migrations that the copy has not caught up with. It compares the table's
// columns with each older layout (list of columns) that rows of the copy still have. It records the
// columns that may have been renamed, and those that are still stored but no longer captured.
func (m *Measurement) compareLayouts(ctx context.Context, s *scan) error {
	for layoutIndex, mapping := range s.plan.mappings {
		layout := s.plan.layouts[layoutIndex]
		if s.schema.matchesLayout(layout) {
			continue
		}

		row := s.copy.reader.QueryRowContext(ctx,
			`SELECT 1 FROM capture_rows WHERE source = ? AND layout = ? LIMIT 1`, s.copy.tableID, layoutIndex)
		isUsed, err := store.Found(row, new(int))
		if err != nil {
			return err
		}
		if !isUsed {
			continue
		}

		m.Migrated = true
		if mapping.lost != nil && mapping.gained != nil { // A rename looks like a loss and a gain.
			m.Lost, m.Gained = mapping.lost, mapping.gained
		}
		for _, name := range layout.CurrentNames() {
			if containsColumn(s.schema.uncapturedColumns, name) && !containsColumn(m.Unlisted, name) {
				m.Unlisted = append(m.Unlisted, name)
			}
		}
	}
	return nil
}

// compareRows counts the created and updated rows of the whole table. It returns the number of the
// copy's rows that the table no longer has.
func (m *Measurement) compareRows(ctx context.Context, s *scan) (missing int64, err error) {
	missing = s.copy.rowCount
	err = newTableWalker(s.schema).forEachBatch(ctx, &s.tableReader, func(batch *rowBatch) error {
		matched, err := m.compareBatch(ctx, s, batch, selectByIDs)
		missing -= matched
		return err
	})
	return missing, err
}

// compareBatch counts the rows of one batch that would cause a created or an updated event. It
// returns how many of the batch's rows the copy has. query loads the copy's rows by id.
func (m *Measurement) compareBatch(
	ctx context.Context, s *scan, batch *rowBatch, query string,
) (matched int64, err error) {
	rows := make([]packedRow, batch.len())
	ids := make([]string, batch.len())
	for i := range rows {
		rows[i] = batch.at(i)
		ids[i] = aggregateID(rows[i].key())
	}
	copied, err := s.copy.loadByID(ctx, query, ids)
	if err != nil {
		return 0, err
	}

	// A running service may just have stored a row with a layout (list of columns) that this process
	// has not read. Treat such a row as unchanged.
	for i, id := range ids {
		if oldRow := copied[id]; oldRow != nil && oldRow.layout >= int64(len(s.plan.layouts)) {
			oldRow.layout, oldRow.data = s.plan.current, rows[i].values
		}
	}

	collides, err := s.findIDCollisions(ctx, rows, ids, copied)
	if err != nil {
		return 0, err
	}

	for i, id := range ids {
		if collides[i] {
			continue // Another row has the same aggregate id, so a scan skips this one.
		}
		oldRow := copied[id]
		if oldRow == nil {
			m.Creations++
			continue
		}

		matched++
		isIdentical := oldRow.layout == s.plan.current && bytes.Equal(oldRow.data, rows[i].values)
		if isIdentical {
			continue
		}
		edit, err := s.editForRow(id, oldRow, rows[i])
		if err != nil {
			return 0, err
		}
		if edit.change != nil {
			m.Updates++
		}
	}
	return matched, nil
}

// Candidate describes a table that `outlog init` can offer for capture.
type Candidate struct {
	Name            string
	Rows            int64
	Key             []string
	NeedsKeySetting bool     // Key is one of several unique indexes, so the settings must name it.
	Columns         []string // The columns that are not in the key.
	SecretColumns   []string // The columns that may hold secrets, including key columns.
	Problem         string   // Why the table cannot be captured, or "" if it can.
}

// Candidates describes each of the application's tables.
func Candidates(ctx context.Context, file *appfile.Reader) (list []Candidate, err error) {
	names, err := TableNames(ctx, file)
	if err != nil {
		return list, err
	}

	for _, name := range names {
		candidate := Candidate{Name: name}
		err := candidate.inspect(ctx, file)
		if tableErr, ok := errors.AsType[*appfile.TableError](err); ok {
			candidate.Problem = tableErr.Problem
			err = nil
		}

		list = append(list, candidate)
		if err != nil {
			return list, err
		}
	}
	return list, nil
}

// inspect fills in the candidate's key, columns and row count.
func (c *Candidate) inspect(ctx context.Context, file *appfile.Reader) error {
	reader := newTableReader(file, Spec{Table: c.Name, All: true}, capturestate.Record{})

	// If there are several unique indexes and no primary key, suggest the first index.
	err := intake.RetryWhileBusy(ctx, func() error {
		return file.Read(ctx, func(ctx context.Context, snap appfile.Snapshot) error {
			keys, _ := uniqueKeys(ctx, snap, c.Name) // The next read reports any error.
			c.NeedsKeySetting = len(keys) > 1 && !keys[0].isPrimary
			if c.NeedsKeySetting {
				reader.Key = keys[0].columns
			}
			return nil
		})
	})
	if err != nil {
		return err
	}

	err = reader.read(ctx, nil, func(ctx context.Context, snap appfile.Snapshot) error {
		// An index may need a collation that only the application has.
		return snap.QueryRowContext(ctx, `SELECT count(*) FROM `+sqlcode.QuoteName(c.Name)+` NOT INDEXED`).Scan(&c.Rows)
	})
	if err != nil {
		return err
	}

	schema := reader.schema
	c.Key = schema.Columns[:schema.KeyCount]
	c.Columns = schema.Columns[schema.KeyCount:]
	c.SecretColumns = schema.secretColumns(c.Name)
	return nil
}

// shadowTableSuffix matches the suffix of a shadow table, in which a virtual table keeps its data.
var shadowTableSuffix = regexp.MustCompile(`_(config|content|data|docsize|idx|node|parent|rowid|segdir|segments|stat)$`)

// TableNames returns the names of the application's tables, without SQLite's internal tables and
// shadow tables.
func TableNames(ctx context.Context, file *appfile.Reader) (names []string, err error) {
	const selectTables = `SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite\_%' ESCAPE '\'`

	var virtualTables []string
	err = intake.RetryWhileBusy(ctx, func() error {
		return file.Read(ctx, func(ctx context.Context, snap appfile.Snapshot) (err error) {
			names, err = store.All(ctx, snap, scanText, selectTables+` ORDER BY name`)
			if err != nil {
				return err
			}
			virtualTables, err = store.All(ctx, snap, scanText, selectTables+` AND rootpage = 0`)
			return err
		})
	})

	isShadowTable := func(name string) bool {
		suffix := shadowTableSuffix.FindString(name)
		return suffix != "" && slices.Contains(virtualTables, strings.TrimSuffix(name, suffix))
	}
	return slices.DeleteFunc(names, isShadowTable), err
}
