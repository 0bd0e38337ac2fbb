package intake

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"outlog/internal/base/private"
	"outlog/store"
)

// stepsAtOnce bounds the connections and the rows in memory, however many files have changed.
const stepsAtOnce = 8

// Group coordinates the intakes of one log during one run. It computes once what each intake needs
// to know about all files, so that the cost of a start is linear in the number of files.
type Group struct {
	paths   map[string]bool
	endings map[string]int // How many listed paths have each result of pathSuffixes.

	// listedLocations returns the relative and the resolved forms of the listed paths. It computes
	// them at its first call, because that takes many system calls.
	places func() (relative, resolved map[string]bool)

	hasPattern bool // It is set before any intake begins.

	tenants   atomic.Int64  // The tenants that have an intake.
	turns     chan struct{} // A semaphore for maxConcurrentSteps.
	firstRows sync.Mutex    // It is held while a tenant's first rows are compared and imported.
	relays    atomic.Bool   // recordRelayStarts has run.
	fresh     atomic.Bool   // A tenant has reported a new or restored data directory.

	prover  prover
	lagging laggingImports

	mu      sync.Mutex
	orphans []orphan // It is nil until the first readOrphans.
}

// NewGroup returns the group for the absolute paths of the listed files. It does no I/O.
func NewGroup(db *store.DB, files []string) *Group {
	g := &Group{
		paths:   map[string]bool{},
		endings: map[string]int{},
		turns:   make(chan struct{}, stepsAtOnce),
	}
	for _, path := range files {
		g.paths[path] = true
		for _, ending := range endingsOf(path) {
			g.endings[ending]++
		}
	}

	g.places = sync.OnceValues(func() (relative, resolved map[string]bool) {
		relative, resolved = map[string]bool{}, map[string]bool{}
		for _, path := range files {
			l := locate(db, path)
			relative[l.relative] = true
			resolved[l.resolved] = true
		}
		return relative, resolved
	})
	return g
}

// pathSuffixes returns "app.db", "shop/app.db" and "srv/shop/app.db" for /srv/shop/app.db.
func endingsOf(path string) (endings []string) {
	parts := strings.Split(filepath.ToSlash(path), "/")
	for i := len(parts) - 1; i > 0; i-- {
		endings = append(endings, strings.Join(parts[i:], "/"))
	}
	return endings
}

// shortestUniqueSuffix returns the shortest suffix of a path that no other listed path has.
func (g *Group) labelOf(path string) string {
	for _, ending := range endingsOf(path) {
		if g.endings[ending] <= 1 {
			return ending
		}
	}
	return filepath.ToSlash(path)
}

// sourceCount returns the number of listed files and tenants, and at least 1.
func (g *Group) size() int64 { return max(int64(len(g.paths))+g.tenants.Load(), 1) }

// claims reports whether a record belongs to one of the listed files, judging by its location.
func (g *Group) claims(s record) bool {
	if !s.listed {
		return false
	}
	if g.paths[s.path] {
		return true
	}

	relative, resolved := g.places()
	return relative[s.relative] || (s.relative == "" && resolved[s.path])
}

// unclaimed returns the records that belong neither to a listed file nor to a present tenant.
func (g *Group) unclaimed(ctx context.Context, q store.Querier) ([]record, error) {
	const notOfTenant = `NOT (? AND listed AND id IN (SELECT source FROM intake_tenants))`
	records, err := readRecords(ctx, q, notOfTenant, g.hasPattern)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(records, g.claims), nil
}

// orphanedRecord is an unclaimed record with imported rows. Its file may have been renamed.
type orphan struct {
	id, cursor int64
	file       string
	last       entry
}

// readOrphans returns the orphaned records. The result of the first call is cached, so some of the
// records may have been claimed since.
func (g *Group) readOrphans(ctx context.Context, q store.Querier) ([]orphan, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.orphans != nil {
		return g.orphans, nil
	}

	records, err := g.unclaimed(ctx, q)
	if err != nil {
		return nil, err
	}

	orphans := []orphan{}
	for _, s := range records {
		entries, err := s.entries(ctx, q, s.cursor, s.cursor)
		if err != nil {
			return nil, err
		}
		if len(entries) > 0 || s.legacyThrough != 0 {
			orphans = append(orphans, orphan{
				id:     s.id,
				cursor: s.cursor,
				file:   s.file,
				last:   entries[s.cursor],
			})
		}
	}
	g.orphans = orphans
	return orphans, nil
}

// Unlist marks the records of all files outside the group as no longer listed. It returns the paths
// of those that outlog used to read. Call it after the intakes have begun.
func (g *Group) Unlist(ctx context.Context, db *store.DB) (dropped []string, err error) {
	records, err := g.unclaimed(ctx, private.Reader(db))
	if err != nil {
		return nil, err
	}
	records = slices.DeleteFunc(records, func(s record) bool { return !s.listed })
	if len(records) == 0 {
		return nil, nil
	}

	for _, s := range records {
		if s.wasRead() {
			dropped = append(dropped, s.path)
		}
	}
	return dropped, db.Update(ctx, func(tx *store.Tx) error {
		for _, s := range records {
			if err := unlist(ctx, tx, s.id); err != nil {
				return err
			}
		}
		return nil
	})
}

func unlist(ctx context.Context, tx *store.Tx, id int64) error {
	_, err := tx.ExecContext(ctx, `UPDATE intake_sources SET listed = 0 WHERE id = ?`, id)
	return err
}
