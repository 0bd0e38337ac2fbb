// Package ormtest appends events in the transactions of other libraries. It is a
// module of its own, so that they are no dependency of outlog.
package ormtest

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jmoiron/sqlx"
	"github.com/stretchr/testify/require"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/sqlitedialect"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// order is a row of the application's table.
type order struct {
	bun.BaseModel `bun:"table:orders" gorm:"-"`
	ID            string `db:"id"`
}

// placeOrderFunc stores an order and calls then in the same transaction, which commits
// if then returns nil.
type placeOrderFunc func(ctx context.Context, db *sql.DB, o order, then func(outbox.Execer) error) error

var libraries = map[string]placeOrderFunc{
	"database/sql": func(ctx context.Context, db *sql.DB, o order, then func(outbox.Execer) error) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders (id) VALUES (?)`, o.ID); err != nil {
			return err
		}
		if err := then(tx); err != nil {
			return err
		}
		return tx.Commit()
	},
	"sqlx": func(ctx context.Context, db *sql.DB, o order, then func(outbox.Execer) error) error {
		tx, err := sqlx.NewDb(db, "sqlite").BeginTxx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.NamedExecContext(ctx, `INSERT INTO orders (id) VALUES (:id)`, o); err != nil {
			return err
		}
		if err := then(tx); err != nil {
			return err
		}
		return tx.Commit()
	},
	"bun": func(ctx context.Context, db *sql.DB, o order, then func(outbox.Execer) error) error {
		return bun.NewDB(db, sqlitedialect.New()).RunInTx(ctx, nil, func(ctx context.Context, tx bun.Tx) error {
			if _, err := tx.NewInsert().Model(&o).Exec(ctx); err != nil {
				return err
			}
			return then(tx)
		})
	},
	"gorm": func(ctx context.Context, db *sql.DB, o order, then func(outbox.Execer) error) error {
		g, err := gorm.Open(sqlite.Dialector{Conn: db}, &gorm.Config{Logger: logger.Discard})
		if err != nil {
			return err
		}
		return g.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			if err := tx.Create(&o).Error; err != nil {
				return err
			}
			return then(tx.Statement.ConnPool)
		})
	},
	"ent": func(ctx context.Context, db *sql.DB, o order, then func(outbox.Execer) error) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := entClient(tx).Order.Create().SetID(o.ID).SetQty(1).Exec(ctx); err != nil {
			return err
		}
		if err := then(tx); err != nil {
			return err
		}
		return tx.Commit()
	},
	"sqlc": func(ctx context.Context, db *sql.DB, o order, then func(outbox.Execer) error) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := (&Queries{db}).WithTx(tx).CreateOrder(ctx, o.ID); err != nil {
			return err
		}
		if err := then(tx); err != nil {
			return err
		}
		return tx.Commit()
	},
}

// Queries is as sqlc generates it.
type Queries struct {
	db interface {
		ExecContext(context.Context, string, ...any) (sql.Result, error)
	}
}

func (q *Queries) WithTx(tx *sql.Tx) *Queries { return &Queries{db: tx} }

func (q *Queries) CreateOrder(ctx context.Context, id string) error {
	_, err := q.db.ExecContext(ctx, `INSERT INTO orders (id) VALUES (?)`, id)
	return err
}

// TestAppendInTheTransactionOf: an order and its event that a library commits are
// there and delivered; of what it rolls back, and of what Append refuses, neither.
func TestAppendInTheTransactionOf(t *testing.T) {
	for name, place := range libraries {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := outlogtest.New(t, outlogtest.Schema(`CREATE TABLE orders (id TEXT PRIMARY KEY, qty INTEGER) STRICT; CREATE TABLE parcels (order_id TEXT PRIMARY KEY) STRICT`),
				outlogtest.Handle(parcelConsumer()))
			db := n.Store().OpenSQL()
			defer db.Close()
			placed := func(id string) outbox.Event {
				return outbox.Event{AggregateType: "order", AggregateID: id, Type: "OrderPlaced", Payload: []byte(`{"text":"it's ? ?0 $1 \u00e9 ü"}`),
					Headers: map[string]string{"note": "'; ?1"}}
			}
			appends := func(e outbox.Event, then error) func(outbox.Execer) error {
				return func(tx outbox.Execer) error {
					_, err := n.Append(t.Context(), tx, e)
					return errors.Join(err, then)
				}
			}
			changedMyMind := errors.New("no")
			require.NoError(t, place(t.Context(), db, order{ID: "kept"}, appends(placed("kept"), nil)))
			require.ErrorIs(t, place(t.Context(), db, order{ID: "undone"}, appends(placed("undone"), changedMyMind)), changedMyMind)
			require.ErrorIs(t, place(t.Context(), db, order{ID: "refused"}, appends(placed(""), nil)), outbox.ErrInvalidEvent)
			once := placed("once")
			once.ID = n.Store().NewID()
			require.NoError(t, place(t.Context(), db, order{ID: "once"}, appends(once, nil)))
			require.NoError(t, place(t.Context(), db, order{ID: "again"}, appends(once, nil)), "the same event is there already")

			n.Drain(t.Context())
			n.Appended(placed("kept"), once)
			n.Applied("parcels", placed("kept"), once)
			require.Equal(t, []string{"again", "kept", "once"}, ids(t, n.Store().Reader(), `SELECT id FROM orders ORDER BY id`))
			require.Equal(t, []string{"kept", "once"}, ids(t, n.Store().Reader(), `SELECT order_id FROM parcels ORDER BY order_id`))
		})
	}
}

// TestHandlersTimersInTheTransactionOf runs the statements that a plain event does not need.
func TestHandlersTimersInTheTransactionOf(t *testing.T) {
	type visit struct{ Doctor string }

	for name, place := range libraries {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := outlogtest.New(t, outlogtest.Schema(`CREATE TABLE orders (id TEXT PRIMARY KEY, qty INTEGER) STRICT`))
			db := n.Store().OpenSQL()
			defer db.Close()
			booked := outbox.Event{AggregateType: "visit", AggregateID: "1", Type: "Booked", Data: visit{"Ada"}}
			n.MustAppend(booked)
			input, err := n.Log().Read(t.Context(), 0, outbox.Page{})
			require.NoError(t, err)

			reminder := outbox.Event{AggregateType: "visit", AggregateID: "1", Type: "Due", Data: visit{"Ada"}, NotBefore: time.Now().Add(time.Hour)}
			moved := reminder
			moved.NotBefore, moved.Supersedes = reminder.NotBefore.Add(time.Hour), true
			for _, attempt := range []string{"first", "retry"} {
				ctx := outbox.WithInput(t.Context(), "visits", &input[0])
				require.NoError(t, place(ctx, db, order{ID: attempt}, func(tx outbox.Execer) error {
					_, err := n.Append(ctx, tx, booked, reminder, moved)
					return err
				}))
			}

			require.Len(t, ids(t, n.Store().Reader(), `SELECT event_id FROM outbox`), 2)
			require.Len(t, ids(t, n.Store().Reader(), `SELECT event_id FROM outlog_timers WHERE cancelled_at IS NULL`), 1)
		})
	}
}

// TestSecondSQLite: a program that contains the library that gorm's driver links
// is told so by the log and by health; without cgo it contains none. A test binary
// does not know its modules, so this is a program of its own.
func TestSecondSQLite(t *testing.T) {
	for cgo, said := range map[string]string{"0": "", "1": "library=github.com/mattn/go-sqlite3"} {
		if _, err := exec.LookPath("gcc"); cgo == "1" && err != nil {
			t.Skip("no C compiler")
		}
		cmd := exec.CommandContext(t.Context(), "go", "run", "./testdata/program", filepath.Join(t.TempDir(), "app.db"))
		cmd.Env = append(os.Environ(), "CGO_ENABLED="+cgo, "CGO_CFLAGS=-O0") // optimising SQLite takes long
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, string(out))
		require.Equal(t, said != "", strings.Contains(string(out), "second SQLite"), "cgo %s: %s", cgo, out)
		require.Contains(t, string(out), said)
		require.Equal(t, said != "", strings.Contains(string(out), "health: database: the program contains a second SQLite"), "cgo %s: %s", cgo, out)
	}
}

// parcelConsumer packs one parcel for each order.
func parcelConsumer() consumer.Options {
	return consumer.Options{Name: "parcels", Start: consumer.Beginning, Routes: []consumer.Route{
		consumer.Apply("OrderPlaced", func(ctx context.Context, tx *store.Tx, e consumer.Event[map[string]string]) error {
			_, err := tx.ExecContext(ctx, `INSERT INTO parcels VALUES (?)`, e.AggregateID)
			return err
		}),
	}}
}

func ids(t *testing.T, db *sql.DB, query string) (out []string) {
	rows, err := db.QueryContext(t.Context(), query)
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var id string
		require.NoError(t, rows.Scan(&id))
		out = append(out, id)
	}
	require.NoError(t, rows.Err())
	return out
}

// cancelsAtQuery cancels a request just before one of its queries.
type cancelsAtQuery struct {
	outbox.Execer
	remaining int
	cancel    context.CancelFunc
}

func (c *cancelsAtQuery) Commit() error { return nil }

func (c *cancelsAtQuery) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	if c.remaining--; c.remaining == 0 {
		c.cancel()
	}
	return c.Execer.QueryRowContext(ctx, query, args...)
}

func TestCancelledAppendWithPreparedStatements(t *testing.T) {
	for name, query := range map[string]int{"at the first query": 1, "at a later query": 2} {
		t.Run(name, func(t *testing.T) {
			n := outlogtest.New(t)
			db := n.Store().OpenSQL()
			defer db.Close()
			orm, err := gorm.Open(sqlite.Dialector{Conn: db}, &gorm.Config{PrepareStmt: true, Logger: logger.Discard})
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			err = orm.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
				placed := outbox.Event{AggregateType: "order", AggregateID: "7", Type: "Placed", Data: 1}
				_, err := n.Append(ctx, &cancelsAtQuery{tx.Statement.ConnPool, query, cancel}, placed)
				return err
			})

			require.ErrorIs(t, err, context.Canceled)
		})
	}
}
