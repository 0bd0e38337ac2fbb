package bench

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

const (
	// commitInterval is the time between two commits to a busy file.
	commitInterval = 50 * time.Millisecond

	// These are the goals for the median latency from commit to webhook on a busy file, in ms.
	goalWithWAL, goalWithoutWAL = 100, 1000

	// captureTimeout ends the measurement of a table whose events do not arrive.
	captureTimeout = 20 * time.Minute
)

// benchCapture measures how `outlog run` captures a table, for each table size, with and without
// a write-ahead log.
func (b *Bench) benchCapture(ctx context.Context) error {
	for _, rows := range b.size.capturedRows {
		for _, wal := range []bool{true, false} {
			name := fmt.Sprintf("capture of %d rows", rows)
			if !wal {
				name += " without WAL"
			}

			_, err := b.runOnce(ctx, variant{run: func(ctx context.Context, dir string) (sample, error) {
				ctx, cancel := context.WithTimeout(ctx, captureTimeout)
				defer cancel()
				figures, err := b.measureCapture(ctx, dir, rows, wal)
				b.addFigures(name, figures...)
				return sample{}, err
			}})
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	return nil
}

// captureFixture is an application whose table is captured, and also the handler of its webhooks.
type captureFixture struct {
	app, log *sql.DB
	pid      int

	// unchangedRows holds row ids in random order. Each row is only changed once, so that each
	// commit gets its own event.
	unchangedRows []int
	arrivals      chan rowArrival

	transactions, failed int
}

// rowArrival is the arrival of a row's webhook.
type rowArrival struct {
	row int
	at  time.Time
}

// ServeHTTP receives the webhook for a changed row, and reports its arrival time.
func (c *captureFixture) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var e struct {
		Payload struct{ Key struct{ ID int } }
	}
	if json.NewDecoder(r.Body).Decode(&e) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	select {
	case c.arrivals <- rowArrival{e.Payload.Key.ID, time.Now()}:
	case <-r.Context().Done():
	}
}

// measureCapture measures how `outlog run` captures a table with the given number of rows: the first
// scan, the size of the copy, the latency of changes, and memory. wal sets the file's journal mode.
func (b *Bench) measureCapture(ctx context.Context, dir string, rows int, wal bool) (figures []Figure, err error) {
	fixture := &captureFixture{
		unchangedRows: rand.New(rand.NewPCG(1, 1)).Perm(rows),
		arrivals:      make(chan rowArrival, b.size.latencyTime/commitInterval),
	}
	receiver, err := newReceiver(fixture)
	if err != nil {
		return nil, err
	}
	defer receiver.close()

	schema := fmt.Sprintf(`
		CREATE TABLE visits (at);
		CREATE TABLE orders (id INTEGER PRIMARY KEY, name, email, state, total, note);
		WITH RECURSIVE seq (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM seq WHERE n + 1 < %d)
		INSERT INTO orders SELECT n, 'name ' || n, n || '@example.com', 'new', n, hex(randomblob(25)) FROM seq`, rows)
	const noBusyTimeout = 0 // A commit fails at once if outlog blocks it, and is counted.
	app, err := openApplication(ctx, dir, receiver.url, "capture: { orders: { columns: all } }\n", noBusyTimeout, schema)
	if err != nil {
		return nil, err
	}
	defer app.db.Close()
	if !wal { // Without a WAL, the application needs a busy timeout.
		if _, err := app.db.ExecContext(ctx, `PRAGMA journal_mode = delete; PRAGMA busy_timeout = 5000`); err != nil {
			return nil, err
		}
	}

	start := time.Now()
	process, err := b.opts.StartRun(ctx, dir)
	if err != nil {
		return nil, err
	}
	fixture.app, fixture.pid = app.db, process.PID()
	if fixture.log, err = openLog(dir); err != nil {
		return nil, errors.Join(err, process.Stop(ctx))
	}
	defer func() { err = errors.Join(err, fixture.log.Close(), process.Stop(ctx)) }()

	if err := awaitQuery(ctx, fixture.log, `SELECT first_scan = 'done' FROM capture_tables`); err != nil {
		return nil, err
	}
	firstScanTime := time.Since(start)
	sizeRatio, err := fixture.copySizeRatio(ctx)
	if err != nil {
		return nil, err
	}

	goal := float64(goalWithoutWAL)
	if wal {
		goal = goalWithWAL
	}
	stopWatching := watchMemory(fixture.pid)
	figures, err = b.measureCommits(ctx, fixture, goal)
	bytesWithoutMappedFiles, peakBytes := stopWatching()
	if isMemoryReported := bytesWithoutMappedFiles > 0; isMemoryReported {
		figures = append(figures,
			singleFigure("most resident without files, after the first scan", "MiB",
				float64(bytesWithoutMappedFiles)/mib).atMost(64),
			singleFigure("most resident, with the first scan", "MiB", float64(peakBytes)/mib),
		)
	}

	figures = append(figures,
		singleFigure("start to end of the first scan", "ms", milliseconds(firstScanTime)),
		singleFigure("size of the copy / the table", ratioUnit, sizeRatio),
	)
	if wal {
		figures = append(figures,
			singleFigure("committed without a busy timeout", "transactions", float64(fixture.transactions-fixture.failed)),
			singleFigure("failed without a busy timeout", "failures", float64(fixture.failed)).atMost(0),
		)
	}
	return figures, err
}

// measureCommits measures the latency from commit to webhook, first for single commits to an idle
// file, and then for steady commits. Finally it measures processor usage. goal is the highest
// acceptable median for steady commits, in ms.
func (b *Bench) measureCommits(ctx context.Context, fixture *captureFixture, goal float64) ([]Figure, error) {
	var idle []float64
	for range b.size.rounds {
		delay, err := fixture.measureLatencies(ctx, 1)
		if err != nil {
			return nil, err
		}
		idle = append(idle, delay...)

		// outlog pauses after a scan, in proportion to the scan's duration. Wait until that is
		// over.
		retry.Sleep(ctx, time.Duration(10*delay[0])*time.Millisecond)
	}

	busy, err := fixture.measureLatencies(ctx, int(b.size.latencyTime/commitInterval))
	if err != nil {
		return nil, err
	}

	figures := []Figure{
		newFigure("idle file: committed to webhook", "ms", idle),
		newFigure("busy file: committed to webhook", "ms", busy).atMost(goal),
		singleFigure("busy file: committed to webhook, longest", "ms", slices.Max(busy)),
	}

	cpuPercent, err := fixture.measureCPUPercent(ctx, b.size.latencyTime)
	if cpuPercent > 0 {
		figures = append(figures, singleFigure("busy file: processor, without deliveries", "%", cpuPercent).atMost(10))
	}
	return figures, err
}

// commit runs a statement in its own transaction. If the file is locked, it counts a failure and
// returns false without an error.
func (c *captureFixture) commit(ctx context.Context, statement string, arg any) (committed bool, err error) {
	c.transactions++
	_, err = c.app.ExecContext(ctx, statement, arg)
	if sqliteErr, isSQLite := errors.AsType[*sqlite.Error](err); isSQLite && sqliteErr.Code()&0xff == sqlite3.SQLITE_BUSY {
		c.failed++
		return false, nil
	}
	return err == nil, err
}

// measureLatencies changes n rows, each in its own transaction, and returns the milliseconds from each commit
// to its webhook.
func (c *captureFixture) measureLatencies(ctx context.Context, n int) (delays []float64, err error) {
	committedAt := map[int]time.Time{}
	for due := time.Now(); len(committedAt) < n; due = due.Add(commitInterval) {
		time.Sleep(time.Until(due))
		ok, err := c.commit(ctx, `UPDATE orders SET state = 'paid' WHERE id = ?`, c.unchangedRows[0])
		if err != nil {
			return nil, err
		}
		if ok {
			committedAt[c.unchangedRows[0]] = time.Now()
			c.unchangedRows = c.unchangedRows[1:]
		}
	}

	for len(committedAt) > 0 {
		select {
		case arrival := <-c.arrivals:
			if at, ok := committedAt[arrival.row]; ok {
				delays = append(delays, max(0, milliseconds(arrival.at.Sub(at))))
				delete(committedAt, arrival.row)
			}
		case <-ctx.Done():
			return nil, fmt.Errorf("%d of %d webhooks did not arrive: %w", len(committedAt), n, ctx.Err())
		}
	}
	return delays, nil
}

// measureCPUPercent returns outlog's processor usage while the application commits to a table
// that is not captured, or 0 if the system does not report it. It measures for at least
// minDuration, from the end of one scan to the end of another, so that each scan is counted
// together with its pause.
func (c *captureFixture) measureCPUPercent(ctx context.Context, minDuration time.Duration) (float64, error) {
	var first cpuReading
	lastScanAt := time.Now().UnixMicro()
	for retry.Sleep(ctx, commitInterval) {
		if _, err := c.commit(ctx, `INSERT INTO visits VALUES (?)`, lastScanAt); err != nil {
			return 0, err
		}

		var scannedAt int64
		err := c.log.QueryRowContext(ctx, `SELECT scanned_at FROM capture_tables`).Scan(&scannedAt)
		if err != nil {
			return 0, err
		}
		if scannedAt <= lastScanAt {
			continue
		}
		lastScanAt = scannedAt

		footprint, _ := platform.FootprintOf(c.pid)
		if first.at.IsZero() {
			first = cpuReading{time.Now(), footprint.CPU}
		} else if elapsed := time.Since(first.at); elapsed >= minDuration {
			return 100 * (footprint.CPU - first.cpu).Seconds() / elapsed.Seconds(), nil
		}
	}
	return 0, ctx.Err()
}

// copySizeRatio returns the size of outlog's copy, including its index, divided by the table's
// size.
func (c *captureFixture) copySizeRatio(ctx context.Context) (float64, error) {
	const query = `SELECT sum(pgsize) FROM dbstat WHERE name IN (SELECT name FROM sqlite_schema WHERE tbl_name = ?)`
	var copyBytes, tableBytes float64
	err := errors.Join(c.log.QueryRowContext(ctx, query, "capture_rows").Scan(&copyBytes),
		c.app.QueryRowContext(ctx, query, "orders").Scan(&tableBytes))
	return copyBytes / tableBytes, err
}

// watchMemory samples a process's memory until stop is called. stop returns the largest sample
// without mapped files, and the peak resident size. Both are 0 if the system does not report
// them.
func watchMemory(pid int) (stop func() (own, peak int64)) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var own, peak int64
	wg.Go(func() {
		for {
			footprint, _ := platform.FootprintOf(pid)
			own = max(own, footprint.Own)
			peak = max(peak, footprint.Peak)
			if !retry.Sleep(ctx, 20*time.Millisecond) {
				return
			}
		}
	})

	return func() (int64, int64) {
		cancel()
		wg.Wait()
		return own, peak
	}
}
