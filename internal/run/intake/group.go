package intake

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"outlog/store"
)

// maxConcurrentSteps bounds the connections and the rows in memory, however many files have
// changed.
const maxConcurrentSteps = 8

// Group coordinates the intakes of one log during one run. It computes once what each intake needs
// to know about all files, so that the cost of a start is linear in the number of files.
type Group struct {
	listedPaths  map[string]bool
	suffixCounts map[string]int // How many listed paths have each result of pathSuffixes.

	// listedLocations returns the relative and the resolved forms of the listed paths. It computes
	// them at its first call, because that takes many system calls.
	listedLocations func() (relative, resolved map[string]bool)

	hasPattern bool // set before any intake begins

	tenantCount        atomic.Int64  // The tenants that have an intake.
	stepSlots          chan struct{} // A semaphore for maxConcurrentSteps.
	firstRowsMu        sync.Mutex    // held while a tenant's first rows are compared and imported
	relaysRecorded     atomic.Bool   // recordRelayStarts has run.
	newDataDirReported atomic.Bool   // A tenant has reported a new or restored data directory.

	prover  prover
	lagging laggingImports

	orphansMu sync.Mutex
	orphans   []orphanedRecord // nil until the first readOrphans
}

// NewGroup returns the state that all intakes of a log share. files has the absolute paths of the
// files that the settings list, and not those of tenants. It does no I/O.
func NewGroup(db *store.Engine, files []string) *Group {
	g := &Group{
		listedPaths:  map[string]bool{},
		suffixCounts: map[string]int{},
		stepSlots:    make(chan struct{}, maxConcurrentSteps),
	}
	for _, path := range files {
		g.listedPaths[path] = true
		for _, suffix := range pathSuffixes(path) {
			g.suffixCounts[suffix]++
		}
	}

	g.listedLocations = sync.OnceValues(func() (relative, resolved map[string]bool) {
		relative, resolved = map[string]bool{}, map[string]bool{}
		for _, path := range files {
			location := locate(db, path)
			relative[location.relative] = true
			resolved[location.resolved] = true
		}
		return relative, resolved
	})
	return g
}

// pathSuffixes returns "app.db", "shop/app.db" and "srv/shop/app.db" for /srv/shop/app.db.
func pathSuffixes(path string) (suffixes []string) {
	parts := strings.Split(filepath.ToSlash(path), "/")
	for i := len(parts) - 1; i > 0; i-- {
		suffixes = append(suffixes, strings.Join(parts[i:], "/"))
	}
	return suffixes
}

// shortestUniqueSuffix returns the shortest end of a path that tells it from the other files in the
// settings: "app.db", or "shop/app.db" if there is another app.db.
func (g *Group) shortestUniqueSuffix(path string) string {
	for _, suffix := range pathSuffixes(path) {
		if g.suffixCounts[suffix] <= 1 {
			return suffix
		}
	}
	return filepath.ToSlash(path)
}

// acquireStepSlot waits until fewer than maxConcurrentSteps steps are running. It reports false if
// ctx ends first.
func (g *Group) acquireStepSlot(ctx context.Context) (release func(), ok bool) {
	select {
	case g.stepSlots <- struct{}{}:
		return func() { <-g.stepSlots }, true
	case <-ctx.Done():
		return nil, false
	}
}

// lockFirstRows lets one tenant at a time compare and import its first rows. Otherwise two files
// with the same rows could both pass as the original.
func (g *Group) lockFirstRows() (unlock func()) {
	g.firstRowsMu.Lock()
	return g.firstRowsMu.Unlock
}

// shouldReportNewDataDir returns true only at its first call, so that one tenant reports for all.
func (g *Group) shouldReportNewDataDir() bool { return !g.newDataDirReported.Swap(true) }

func (g *Group) areRelaysRecorded() bool { return g.relaysRecorded.Load() }

func (g *Group) markRelaysRecorded() { g.relaysRecorded.Store(true) }

// enableTenants makes the tenants' records belong to the group. Call it before any intake begins.
func (g *Group) enableTenants() { g.hasPattern = true }

func (g *Group) setTenantCount(count int) { g.tenantCount.Store(int64(count)) }

// sourceCount returns the number of listed files and tenants, and at least 1.
func (g *Group) sourceCount() int64 { return max(int64(len(g.listedPaths))+g.tenantCount.Load(), 1) }

// isConfigured reports whether a stored source is one of the files that the settings list. Either
// its absolute path must match, or its path relative to the data directory. The relative path still
// matches after the file and that directory were moved together.
func (g *Group) isConfigured(record sourceRecord) bool {
	if !record.isActive { // The file has left the settings once, so its path may have another file now.
		return false
	}
	if g.listedPaths[record.path] {
		return true
	}

	relative, resolved := g.listedLocations()
	isLegacyRecord := record.relativePath == "" // Early releases stored no relative path.
	return relative[record.relativePath] || (isLegacyRecord && resolved[record.path])
}

// readUnconfigured returns the stored sources that the settings no longer cover, either by listing
// their file or through the pattern for tenants.
func (g *Group) readUnconfigured(ctx context.Context, q store.Querier) ([]sourceRecord, error) {
	where := `true`
	if g.hasPattern {
		// The column `listed` is false for a tenant that was removed.
		const isCurrentTenant = `listed AND id IN (SELECT source FROM intake_tenants)`
		where = `NOT (` + isCurrentTenant + `)`
	}

	records, err := readRecords(ctx, q, where)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(records, g.isConfigured), nil
}

// orphanedRecord is a stored source that has imported rows, but that the settings no longer cover.
// Its file may have been renamed.
type orphanedRecord struct {
	id, cursor  int64
	fileID      string
	cursorEntry ledgerEntry
}

// readOrphans returns the stored sources that have imported rows, but that the settings no longer
// cover. A file at a new path may be one of them, and is recognised by its last imported row. The
// first result is cached, so some of these sources may have found their file since.
func (g *Group) readOrphans(ctx context.Context, q store.Querier) ([]orphanedRecord, error) {
	g.orphansMu.Lock()
	defer g.orphansMu.Unlock()
	if g.orphans != nil {
		return g.orphans, nil
	}

	records, err := g.readUnconfigured(ctx, q)
	if err != nil {
		return nil, err
	}

	orphans := []orphanedRecord{}
	for _, record := range records {
		entries, err := record.readLedger(ctx, q, record.cursor, record.cursor)
		if err != nil {
			return nil, err
		}
		hasImportedRows := len(entries) > 0 || record.legacyThrough != 0 // Early releases had no ledger.
		if hasImportedRows {
			orphans = append(orphans, orphanedRecord{
				id:          record.id,
				cursor:      record.cursor,
				fileID:      record.fileID,
				cursorEntry: entries[record.cursor],
			})
		}
	}
	g.orphans = orphans
	return orphans, nil
}

// Unlist deactivates the stored sources that have left the settings. Another file at such a path
// then does not inherit the cursor. droppedPaths lists the deactivated files that outlog had read.
// Call Unlist after the intakes have begun.
func (g *Group) Unlist(ctx context.Context, db *store.Engine) (droppedPaths []string, err error) {
	records, err := g.readUnconfigured(ctx, db.Reader())
	if err != nil {
		return nil, err
	}
	records = slices.DeleteFunc(records, func(record sourceRecord) bool { return !record.isActive })
	if len(records) == 0 {
		return nil, nil
	}

	for _, record := range records {
		if record.wasRead() {
			droppedPaths = append(droppedPaths, record.path)
		}
	}
	return droppedPaths, db.Update(ctx, func(tx *store.Tx) error {
		for _, record := range records {
			if err := deactivateRecord(ctx, tx, record.id); err != nil {
				return err
			}
		}
		return nil
	})
}

// deactivateRecord stores that a source has left the settings, or that its tenant is removed.
func deactivateRecord(ctx context.Context, tx *store.Tx, id int64) error {
	_, err := tx.ExecContext(ctx, `UPDATE intake_sources SET listed = 0 WHERE id = ?`, id)
	return err
}
