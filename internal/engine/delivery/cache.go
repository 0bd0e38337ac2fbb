package delivery

import (
	"context"
	"database/sql"
	"sync"

	"outlog/internal/engine/deploy"
	"outlog/store"
)

// CountCache lets the periodic checks of a log's owner reuse their counts. A count is valid until
// any process commits, so it is never stale. The zero value is
// ready to use, and it is safe for concurrent use.
type CountCache struct {
	mu      sync.Mutex
	entries *sync.Map // cacheKey to a count, all read from the content that the last View saw

	// dataVersions has the data_version that each driver connection saw last. It changes with each
	// commit of another connection, but only the values of one connection can be compared.
	dataVersions map[any]int64

	searches sync.Map // consumer to subscribedEvents, valid across versions
}

// maxDataVersions keeps the connections that the pool has closed from piling up in a CountCache.
const maxDataVersions = 64

type cacheKey struct{ count, consumer string }

// cachingSnapshot is a read transaction, with the counts that are known for its content.
type cachingSnapshot struct {
	store.Querier
	entries, searches *sync.Map
}

// View calls read with a snapshot of the log, in which this package's counts use the cache.
func (c *CountCache) View(ctx context.Context, db *store.Engine, read func(store.Querier) error) error {
	conn, err := db.Reader().Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	tx, err := conn.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	entries, err := c.beginSnapshot(ctx, conn, tx)
	if err != nil {
		return err
	}
	return read(cachingSnapshot{Querier: tx, entries: entries, searches: &c.searches})
}

// Outstanding caches deploy.Outstanding, which scans the index entries of all dead events.
func (c *CountCache) Outstanding(ctx context.Context, db *store.Engine) (effects []deploy.Effect, err error) {
	err = c.View(ctx, db, func(q store.Querier) (err error) {
		effects, err = cached(q, cacheKey{count: "unrouted"}, func() ([]deploy.Effect, error) { return deploy.Outstanding(ctx, q) })
		return err
	})
	return effects, err
}

// beginSnapshot begins the snapshot of tx, which runs on conn, and returns the counts that are valid for it.
//
// The mutex orders the snapshots. So if nothing was committed since the connection's last one, all
// snapshots in between had the same content too, whichever connections the pool gave them.
func (c *CountCache) beginSnapshot(ctx context.Context, conn *sql.Conn, tx *sql.Tx) (*sync.Map, error) {
	var connection any
	err := conn.Raw(func(driverConn any) error {
		connection = driverConn // only compared, never used
		return nil
	})
	if err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	var version int64
	if err := tx.QueryRowContext(ctx, `PRAGMA data_version`).Scan(&version); err != nil {
		return nil, err
	}
	if lastVersion, isKnown := c.dataVersions[connection]; isKnown && lastVersion == version {
		return c.entries, nil
	}

	if c.dataVersions == nil || len(c.dataVersions) >= maxDataVersions {
		c.dataVersions = map[any]int64{}
	}
	c.dataVersions[connection] = version
	c.entries = &sync.Map{}
	return c.entries, nil
}

// cached returns the result of read, or an earlier result if q comes from a CountCache. Callers must not
// modify the result.
func cached[T any](q store.Querier, key cacheKey, read func() (T, error)) (T, error) {
	snapshot, hasCache := q.(cachingSnapshot)
	if !hasCache {
		return read()
	}
	if stored, found := snapshot.entries.Load(key); found {
		return stored.(T), nil
	}

	value, err := read()
	if err == nil {
		snapshot.entries.Store(key, value)
	}
	return value, err
}

// forget keeps a result of cached from being used again.
func forget(q store.Querier, key cacheKey) {
	if snapshot, hasCache := q.(cachingSnapshot); hasCache {
		snapshot.entries.Delete(key)
	}
}
