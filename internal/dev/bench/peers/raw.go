package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"sync"

	"outlog/store"
)

const rawBatchSize = 512

// rawSystem shows what SQLite alone can do: a table of jobs without an index, one commit for
// all waiting callers, and a worker without retries.
type rawSystem struct {
	db         *sql.DB
	placements chan placement
	committed  chan struct{}
	running    sync.WaitGroup
}

type placement struct {
	order  order
	result chan error
}

// openRaw opens the baseline that uses a plain table as its queue, and starts its writer.
func openRaw(ctx context.Context, file database) (system, error) {
	db, err := file.open()
	if err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, `CREATE TABLE jobs (id INTEGER PRIMARY KEY, body BLOB NOT NULL)`); err != nil {
		return nil, err
	}

	s := &rawSystem{db: db, placements: make(chan placement, manyCallers), committed: make(chan struct{}, 1)}
	s.running.Go(func() { s.commitGroups(ctx) })
	return s, nil
}

func (s *rawSystem) Place(_ context.Context, o order) error {
	result := make(chan error, 1)
	s.placements <- placement{order: o, result: result}
	return <-result
}

// commitGroups is a group commit: orders that arrive during a transaction join it. After each
// transaction it reports the result to the callers, and wakes the worker.
func (s *rawSystem) commitGroups(ctx context.Context) {
	for first := range s.placements {
		group := []placement{first}
		err := inTx(ctx, s.db, func(tx *sql.Tx) error {
			for i := 0; i < len(group); i++ {
				if err := errors.Join(group[i].order.insert(ctx, tx), insertJob(ctx, tx, group[i].order)); err != nil {
					return err
				}
				if len(s.placements) > 0 {
					group = append(group, <-s.placements)
				}
			}
			return nil
		})

		for _, placed := range group {
			placed.result <- err
		}
		select {
		case s.committed <- struct{}{}:
		default:
		}
	}
}

func insertJob(ctx context.Context, tx *sql.Tx, o order) error {
	body, err := json.Marshal(o)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, `INSERT INTO jobs (body) VALUES (?)`, body)
	return err
}

func (s *rawSystem) Fill(ctx context.Context, orders []order) error {
	return inTx(ctx, s.db, func(tx *sql.Tx) error {
		for _, o := range orders {
			if err := insertJob(ctx, tx, o); err != nil {
				return err
			}
		}
		return nil
	})
}

// Work starts one worker, which runs batches of jobs, and waits for a commit when none are left.
func (s *rawSystem) Work(ctx context.Context, done func(int)) error {
	s.running.Go(func() {
		for ctx.Err() == nil {
			batch, err := s.runBatch(context.WithoutCancel(ctx))
			if err != nil {
				continue
			}
			for _, o := range batch {
				done(o.Seq)
			}

			if len(batch) < rawBatchSize {
				select {
				case <-s.committed:
				case <-ctx.Done():
				}
			}
		}
	})
	return nil
}

// runBatch runs and deletes the oldest jobs in one transaction, and returns their orders.
func (s *rawSystem) runBatch(ctx context.Context) (batch []order, err error) {
	var lastID int64
	scan := func(rows *sql.Rows, o *order) error {
		var body sql.RawBytes
		if err := rows.Scan(&lastID, &body); err != nil {
			return err
		}
		return json.Unmarshal(body, o)
	}

	err = inTx(ctx, s.db, func(tx *sql.Tx) error {
		if batch, err = store.All(ctx, tx, scan, `SELECT id, body FROM jobs ORDER BY id LIMIT ?`, rawBatchSize); err != nil {
			return err
		}
		for _, o := range batch {
			if err := o.notify(ctx, tx); err != nil {
				return err
			}
		}
		_, err := tx.ExecContext(ctx, `DELETE FROM jobs WHERE id <= ?`, lastID)
		return err
	})
	return batch, err
}

func (s *rawSystem) Close() error {
	close(s.placements)
	s.running.Wait()
	return s.db.Close()
}
