package bench

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/node"
)

// bareDB is SQLite without outlog. It holds one connection with the store's settings, prepares
// each statement once, and uses no cancellable contexts.
type bareDB struct {
	db    *sql.DB
	conn  *sql.Conn
	stmts map[string]*sql.Stmt
	sync.Mutex
}

// openBareDB lets a node create the shop's database in dir, and then opens it directly.
// synchronous is FULL or NORMAL.
func openBareDB(dir, synchronous string) (*bareDB, error) {
	n, err := openNode(context.Background(), dir, node.Options{})
	if err != nil {
		return nil, err
	}
	if err := n.Close(); err != nil {
		return nil, err
	}

	ctx := context.Background()
	b := &bareDB{stmts: map[string]*sql.Stmt{}}
	if b.db, err = sql.Open("sqlite", "file:"+(&url.URL{Path: node.DatabasePath(dir)}).EscapedPath()); err != nil {
		return nil, err
	}
	if b.conn, err = b.db.Conn(ctx); err != nil {
		return nil, errors.Join(err, b.db.Close())
	}

	pragmas := []string{
		"journal_mode = WAL",
		"synchronous = " + synchronous,
		"foreign_keys = 1",
		"cache_size = -32768",
		"journal_size_limit = 67108864",
	}
	for _, pragma := range pragmas {
		if _, err := b.conn.ExecContext(ctx, "PRAGMA "+pragma); err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", pragma, err), b.close())
		}
	}
	return b, nil
}

func (b *bareDB) close() error { return errors.Join(b.conn.Close(), b.db.Close()) }

// exec runs a statement, which is prepared at its first use.
func (b *bareDB) exec(query string, args ...any) (sql.Result, error) {
	s, err := b.stmt(query)
	if err != nil {
		return nil, err
	}
	return s.Exec(args...)
}

// stmt returns the cached prepared statement for a query, and prepares it if necessary.
func (b *bareDB) stmt(query string) (s *sql.Stmt, err error) {
	if s = b.stmts[query]; s == nil {
		if s, err = b.conn.PrepareContext(context.Background(), query); err != nil {
			return nil, err
		}
		b.stmts[query] = s
	}
	return s, nil
}

// transaction runs fn in a write transaction, and rolls back if fn fails.
func (b *bareDB) transaction(fn func() error) error {
	if _, err := b.exec("BEGIN IMMEDIATE"); err != nil {
		return err
	}
	if err := fn(); err != nil {
		_, rollbackErr := b.exec("ROLLBACK")
		return errors.Join(err, rollbackErr)
	}
	_, err := b.exec("COMMIT")
	return err
}

// pendingOrder is an order that waits to be committed.
type pendingOrder struct {
	orderPlaced
	eventID string
	payload []byte
	done    chan error // It receives the result of the group commit.
}

func newPendingOrder(seq int) *pendingOrder {
	o := &pendingOrder{
		orderPlaced: newOrder(ulid.Make().String(), seq),
		eventID:     ulid.Make().String(),
		done:        make(chan error, 1),
	}
	o.payload = o.orderPlaced.payload()
	return o
}

const insertEvent = `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position,
	type, schema_version, content_type, payload, headers, created_at) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)`

// write inserts an order and its event with the same statements and triggers as Append. This is
// the minimum cost of an order.
func (b *bareDB) write(o *pendingOrder) error {
	now := time.Now().UnixMicro()
	if _, err := b.exec(insertOrder, o.OrderID, o.Customer, o.TotalCents, now); err != nil {
		return err
	}

	r, err := b.exec(insertEvent,
		o.eventID, aggregateType, o.OrderID, 1, 0, eventType, 1, "application/json", o.payload, "{}", now)
	if err != nil {
		return err
	}
	_, err = r.LastInsertId()
	return err
}

// commitGroups is a hand-written group commit. Each transaction includes all orders that are
// waiting, up to 256. It returns when orders is closed.
func (b *bareDB) commitGroups(orders <-chan *pendingOrder) {
	const maxGroupSize = 256
	for first := range orders {
		members := []*pendingOrder{first}
		err := b.transaction(func() error {
			if err := b.write(first); err != nil {
				return err
			}
			for len(members) < maxGroupSize {
				select {
				case o, ok := <-orders:
					if !ok {
						return nil
					}
					members = append(members, o)
					if err := b.write(o); err != nil {
						return err
					}
				default:
					return nil
				}
			}
			return nil
		})

		for _, o := range members {
			o.done <- err
		}
	}
}
