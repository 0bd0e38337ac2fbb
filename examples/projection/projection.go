package main

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

//go:embed migrations/*.sql
var migrationFiles embed.FS

// migrations returns the migrations that create the example's tables.
func migrations() store.Migrations {
	return store.Migrations{Table: "projection_migrations", FS: migrationFiles, Dir: "migrations"}
}

// Projection records sales, and maintains the read model.
type Projection struct {
	*node.Node
	pausedVersion atomic.Pointer[string] // nil unless SwitchWhenReady has paused a version
}

// Handle adds versions of the read model to the node. Each gets a consumer that fills its table,
// and a consistency check that Verify runs.
func (p *Projection) Handle(versions ...Version) error {
	for _, v := range versions {
		p.Store().Register(v.newConsistencyCheck())
		if err := p.Node.Handle(p.consumerOptions(v)); err != nil {
			return err
		}
	}
	return nil
}

// Sell stores sales and their events, and returns the last one's position.
func (p *Projection) Sell(ctx context.Context, sales ...Sold) (lastPosition int64, err error) {
	return p.sellWith(ctx, soldV2.Event, sales)
}

func (p *Projection) sellWith(
	ctx context.Context, newEvent func(id string, s Sold) outbox.Event, sales []Sold,
) (lastPosition int64, err error) {
	err = p.Update(ctx, func(tx *store.Tx) error {
		for _, s := range sales {
			id := p.Store().NewID()
			if _, err := tx.ExecContext(ctx, `INSERT INTO sales (id, customer_id, cents, sold_at) VALUES (?, ?, ?, ?)`,
				id, s.CustomerID, s.Cents, s.At.UnixMicro()); err != nil {
				return fmt.Errorf("sell: %w", err)
			}

			appended, err := p.Append(ctx, tx, newEvent(id, s))
			if err != nil {
				return err
			}
			lastPosition = appended[0].Position
		}
		return nil
	})
	return lastPosition, err
}

// Version is one version of the read model, which sums up the sales per day and customer. Each
// version has its own consumer and table.
type Version struct {
	// Name is the name of the version's consumer.
	Name string
	// Table is the table that the consumer fills.
	Table string

	// upsertSQL adds one sale to the table. Its parameters are the day, the customer and the cents.
	upsertSQL string
	// expectedSQL computes the rows that the table should have from the sales in "applied".
	expectedSQL string
}

// Versions are the old and the new version of the model. Once the old version has no readers, the
// next deployment can omit it and drop its table. `outlog targets remove` then deletes its cursor.
var Versions = []Version{
	{
		Name:  "sales-by-day-1",
		Table: "sales_by_day_1",
		upsertSQL: `INSERT INTO sales_by_day_1 (day, customer_id, sales, cents) VALUES (?1, ?2, 1, ?3)
			ON CONFLICT DO UPDATE SET sales = sales + 1, cents = cents + excluded.cents`,
		expectedSQL: `SELECT day, customer_id, count(*), sum(cents) FROM applied GROUP BY 1, 2`,
	},
	{
		Name:  "sales-by-day-2",
		Table: "sales_by_day_2",
		upsertSQL: `INSERT INTO sales_by_day_2 (day, customer_id, sales, cents, largest_cents) VALUES (?1, ?2, 1, ?3, ?3)
			ON CONFLICT DO UPDATE SET sales = sales + 1, cents = cents + excluded.cents,
				largest_cents = max(largest_cents, excluded.largest_cents)`,
		expectedSQL: `SELECT day, customer_id, count(*), sum(cents), max(cents) FROM applied GROUP BY 1, 2`,
	},
}

// consumerOptions configures the consumer that fills a version's table. The consumer starts at the
// first event, and a reset empties the whole table.
func (p *Projection) consumerOptions(v Version) consumer.Options {
	addSale := func(ctx context.Context, tx *store.Tx, e consumer.Event[Sold]) error {
		// During a switch, the old version waits so that the new one can catch up.
		if name := p.pausedVersion.Load(); name != nil && *name == v.Name {
			return consumer.Outage(errPaused) // An outage uses no attempt, and is retried soon.
		}

		day := e.Data.At.UTC().Format(time.DateOnly)
		_, err := tx.ExecContext(ctx, v.upsertSQL, day, e.Data.CustomerID, e.Data.Cents)
		return err
	}

	return consumer.Options{
		Name:     v.Name,
		Start:    consumer.Beginning,
		Poll:     100 * time.Millisecond, // The short interval makes a reset begin sooner.
		Routes:   []consumer.Route{soldV2.Apply(addSale)},
		ClearAll: true,
		Clear: func(ctx context.Context, tx *store.Tx, _ int64) error {
			_, err := tx.ExecContext(ctx, `DELETE FROM `+v.Table)
			return err
		},
	}
}

var errPaused = errors.New("the version is paused, so that the next one can catch up")

// newConsistencyCheck returns a check that compares the version's table with the sales. It counts
// only the sales that the consumer has applied, so it is exact even while the model is being built.
func (v Version) newConsistencyCheck() store.Check {
	// A sale is applied if the cursor has passed its event, and that event is not parked.
	// v.expectedSQL computes the rows that the table should have from those sales.
	query := `
		WITH applied AS (
			SELECT date(s.sold_at / 1000000, 'unixepoch') AS day, s.customer_id, s.cents
			FROM sales s
			JOIN outlog_consumers c ON c.name = ?1
			JOIN outlog_aggregates a
				ON a.aggregate_type = 'sale' AND a.aggregate_id = s.id AND a.last_position <= c.position
			LEFT JOIN outlog_parked k ON k.consumer = c.name AND k.position = a.last_position
			WHERE k.position IS NULL),
		wanted AS (` + v.expectedSQL + `)
		SELECT 'has a wrong row of ' || customer_id || ' on ' || day
		FROM (SELECT * FROM ` + v.Table + ` EXCEPT SELECT * FROM wanted)
		UNION ALL
		SELECT 'lacks a row of a customer on ' || day
		FROM (SELECT * FROM wanted EXCEPT SELECT * FROM ` + v.Table + `)
		LIMIT 1`

	run := func(ctx context.Context, q store.Querier) (string, error) {
		var fault string
		found, err := store.Found(q.QueryRowContext(ctx, query, v.Name), &fault)
		if err != nil {
			return "", err
		}
		if found {
			return "", errors.New(fault)
		}

		// A check that passes returns a summary of how much data it has covered.
		var rows int64
		err = q.QueryRowContext(ctx, `SELECT count(*) FROM `+v.Table).Scan(&rows)
		return fmt.Sprintf("%d rows", rows), err
	}
	return store.Check{Name: v.Name + " matches the sales", Run: run}
}
