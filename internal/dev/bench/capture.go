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
	// commitEvery is the time between two commits to a busy file.
	commitEvery = 50 * time.Millisecond

	// These are the goals for the median latency from commit to webhook on a busy file, in ms.
	aimWithWAL, aimWithoutWAL = 100, 1000

	// captureLimit ends the measurement of a table whose events do not arrive.
	captureLimit = 20 * time.Minute
)

// benchCapture measures how `outlog run` captures a table, for each table size, with and without
// a write-ahead log.
func (b *Bench) capture(ctx context.Context) error {
	for _, rows := range b.size.captured {
		for _, wal := range []bool{true, false} {
			name := fmt.Sprintf("capture of %d rows", rows)
			if !wal {
				name += " without WAL"
			}

			_, err := b.once(ctx, side{run: func(ctx context.Context, dir string) (sample, error) {
				ctx, cancel := context.WithTimeout(ctx, captureLimit)
				defer cancel()
				figures, err := b.captureTable(ctx, dir, rows, wal)
				b.found(name, figures...)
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
type captured struct {
	app, log *sql.DB
	pid      int

	// unchangedRows holds row ids in random order. Each row is only changed once, so that each
	// commit gets its own event.
	unused  []int
	arrived chan change

	transactions, failed int
}

// change is the arrival of a row's webhook.
type change struct {
	row int
	at  time.Time
}

func (c *captured) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var e struct {
		Payload struct{ Key struct{ ID int } }
	}
	if json.NewDecoder(r.Body).Decode(&e) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	select {
	case c.arrived <- change{e.Payload.Key.ID, time.Now()}:
	case <-r.Context().Done():
	}
}

// captureTable fills a table, starts outlog, and measures it.
func (b *Bench) captureTable(ctx context.Context, dir string, rows int, wal bool) (figures []Figure, err error) {
	c := &captured{
		unused:  rand.New(rand.NewPCG(1, 1)).Perm(rows),
		arrived: make(chan change, b.size.latency/commitEvery),
	}
	t, err := newTarget(c)
	if err != nil {
		return nil, err
	}
	defer t.close()

	app, err := openApplication(ctx, dir, t.url, "capture: { orders: { columns: all } }\n", 0, fmt.Sprintf(`
		CREATE TABLE visits (at);
		CREATE TABLE orders (id INTEGER PRIMARY KEY, name, email, state, total, note);
		WITH RECURSIVE seq (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM seq WHERE n + 1 < %d)
		INSERT INTO orders SELECT n, 'name ' || n, n || '@example.com', 'new', n, hex(randomblob(25)) FROM seq`, rows))
	if err != nil {
		return nil, err
	}
	defer app.db.Close()
	if !wal { // Without a WAL, the application needs a busy timeout.
		if _, err := app.db.ExecContext(ctx, `PRAGMA journal_mode = delete; PRAGMA busy_timeout = 5000`); err != nil {
			return nil, err
		}
	}

	begin := time.Now()
	p, err := b.opts.Beside(ctx, dir)
	if err != nil {
		return nil, err
	}
	c.app, c.pid = app.db, p.PID()
	if c.log, err = openLog(dir); err != nil {
		return nil, errors.Join(err, p.Stop(ctx))
	}
	defer func() { err = errors.Join(err, c.log.Close(), p.Stop(ctx)) }()

	if err := reaches(ctx, c.log, `SELECT first_scan = 'done' FROM capture_tables`); err != nil {
		return nil, err
	}
	first := time.Since(begin)
	size, err := c.sizeOfCopy(ctx)
	if err != nil {
		return nil, err
	}

	goal := float64(aimWithoutWAL)
	if wal {
		goal = aimWithWAL
	}
	memory := watchMemory(c.pid)
	figures, err = b.captureCommits(ctx, c, goal)
	if own, peak := memory(); own > 0 {
		figures = append(figures,
			one("most resident without files, after the first scan", "MiB", float64(own)/mib).atMost(64),
			one("most resident, with the first scan", "MiB", float64(peak)/mib),
		)
	}

	figures = append(figures,
		one("start to end of the first scan", "ms", ms(first)),
		one("size of the copy / the table", ratio, size),
	)
	if wal {
		figures = append(figures,
			one("committed without a busy timeout", "transactions", float64(c.transactions-c.failed)),
			one("failed without a busy timeout", "failures", float64(c.failed)).atMost(0),
		)
	}
	return figures, err
}

// captureCommits measures single commits to an idle file, and then steady commits.
func (b *Bench) captureCommits(ctx context.Context, c *captured, aim float64) ([]Figure, error) {
	var idle []float64
	for range b.size.rounds {
		delay, err := c.delays(ctx, 1)
		if err != nil {
			return nil, err
		}
		idle = append(idle, delay...)

		// Wait until outlog's processor budget has recovered from the scan.
		retry.Sleep(ctx, time.Duration(10*delay[0])*time.Millisecond)
	}

	busy, err := c.delays(ctx, int(b.size.latency/commitEvery))
	if err != nil {
		return nil, err
	}

	figures := []Figure{
		figure("idle file: committed to webhook", "ms", idle),
		figure("busy file: committed to webhook", "ms", busy).atMost(aim),
		one("busy file: committed to webhook, longest", "ms", slices.Max(busy)),
	}

	share, err := c.share(ctx, b.size.latency)
	if share > 0 {
		figures = append(figures, one("busy file: processor, without deliveries", "%", share).atMost(10))
	}
	return figures, err
}

// commit runs a statement in its own transaction. If the file is locked, it counts a failure and
// returns false without an error.
func (c *captured) commit(ctx context.Context, statement string, arg any) (ok bool, err error) {
	c.transactions++
	_, err = c.app.ExecContext(ctx, statement, arg)
	if e, is := errors.AsType[*sqlite.Error](err); is && e.Code()&0xff == sqlite3.SQLITE_BUSY {
		c.failed++
		return false, nil
	}
	return err == nil, err
}

// delays changes n rows, each in its own transaction, and returns the milliseconds from each commit
// to its webhook.
func (c *captured) delays(ctx context.Context, n int) (delays []float64, err error) {
	committed := map[int]time.Time{}
	for due := time.Now(); len(committed) < n; due = due.Add(commitEvery) {
		time.Sleep(time.Until(due))
		ok, err := c.commit(ctx, `UPDATE orders SET state = 'paid' WHERE id = ?`, c.unused[0])
		if err != nil {
			return nil, err
		}
		if ok {
			committed[c.unused[0]] = time.Now()
			c.unused = c.unused[1:]
		}
	}

	for len(committed) > 0 {
		select {
		case got := <-c.arrived:
			if at, ok := committed[got.row]; ok {
				delays = append(delays, max(0, ms(got.at.Sub(at))))
				delete(committed, got.row)
			}
		case <-ctx.Done():
			return nil, fmt.Errorf("%d of %d webhooks did not arrive: %w", len(committed), n, ctx.Err())
		}
	}
	return delays, nil
}

// measureCPUPercent returns outlog's processor usage while the application commits to a table
// that is not captured, or 0 if the system does not report it. It measures for at least
// minDuration, from the end of one scan to the end of another, so that each scan is counted
// together with its pause.
func (c *captured) share(ctx context.Context, d time.Duration) (float64, error) {
	var first mark
	last := time.Now().UnixMicro()
	for retry.Sleep(ctx, commitEvery) {
		if _, err := c.commit(ctx, `INSERT INTO visits VALUES (?)`, last); err != nil {
			return 0, err
		}

		var scanned int64
		err := c.log.QueryRowContext(ctx, `SELECT scanned_at FROM capture_tables`).Scan(&scanned)
		if err != nil {
			return 0, err
		}
		if scanned <= last {
			continue
		}
		last = scanned

		f, _ := platform.FootprintOf(c.pid)
		if first.at.IsZero() {
			first = mark{time.Now(), f.CPU}
		} else if took := time.Since(first.at); took >= d {
			return 100 * (f.CPU - first.cpu).Seconds() / took.Seconds(), nil
		}
	}
	return 0, ctx.Err()
}

// copySizeRatio returns the size of outlog's copy, including its index, divided by the table's
// size.
func (c *captured) sizeOfCopy(ctx context.Context) (float64, error) {
	const query = `SELECT sum(pgsize) FROM dbstat WHERE name IN (SELECT name FROM sqlite_schema WHERE tbl_name = ?)`
	var copied, table float64
	err := errors.Join(c.log.QueryRowContext(ctx, query, "capture_rows").Scan(&copied),
		c.app.QueryRowContext(ctx, query, "orders").Scan(&table))
	return copied / table, err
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
