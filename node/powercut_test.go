package node_test

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite" // driver "sqlite", for another program

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// The power-cut tests record every write and fsync of a node under load, and
// look at what a power cut at any moment would have left. OUTLOG_TEST_SEED
// repeats the choice of moments and losses, OUTLOG_TEST_TRACE the recording,
// which is kept when a test fails.

const (
	powerMode     = "OUTLOG_TEST_POWER"
	powerOutsider = "OUTLOG_TEST_OUTSIDER"
)

const powerRuns, powerWriters = 2, 4

var ordersPerWriter = testkit.Sized(20, 60)

// powerChild is the recorded process: two lives of a node under load, with another program
// that appends at NORMAL beside it, also while the node appends nothing itself. The first run
// ends in order, the second in the middle of its work.
func powerChild(dir, synchronous string) int {
	for run := range powerRuns {
		if err := runPowerNode(dir, synchronous, run); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 3
		}
	}
	return 0
}

func runPowerNode(dir, synchronous string, run int) error {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Limit)
	defer cancel()
	n, err := node.Open(ctx, node.Options{
		Dir: dir, Synchronous: synchronous, ShareSyncs: run > 0, NATS: broker.NATS{Listen: "127.0.0.1:0", Token: readerToken},
	})
	if err != nil {
		return err
	}
	if err := platform.DisableReserve(node.DatabasePath(dir)); err != nil { // Each cut would copy it.
		return err
	}
	err = n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY) STRICT;`+effectsTable)
		return err
	})
	if err != nil {
		return err
	}
	if err := errorsOf(n.Handle(recorder("a", "Placed")), n.Handle(appendingRecorder("b", n))); err != nil {
		return err
	}
	ran := make(chan error, 1)
	go func() { ran <- n.Run(ctx) }()
	outsider := exec.CommandContext(ctx, os.Args[0])
	outsider.Env = append(os.Environ(), powerOutsider+"="+node.DatabasePath(dir))
	outsider.Stderr = os.Stderr
	if err := outsider.Start(); err != nil {
		return err
	}
	pool := n.Store().OpenSQL()
	var wg sync.WaitGroup
	for g := range powerWriters {
		write := inUpdate(n)
		if g == powerWriters-1 {
			write = inPool(pool)
		}
		wg.Go(func() {
			for i := range ordersPerWriter {
				if err := placeAndReport(ctx, n, write, fmt.Sprint(run, g, i%2)); err != nil {
					fmt.Fprintln(os.Stderr, err)
				}
			}
		})
	}
	wg.Wait()
	if run > 0 {
		_ = outsider.Process.Kill()
		return nil // as if killed
	}
	return errorsOf(outsider.Wait(), pool.Close(), n.Close(), <-ran)
}

// appendingRecorder is a recorder that also appends an event for each event.
func appendingRecorder(name string, n *node.Node) consumer.Options {
	o := recorder(name)
	o.Routes = []consumer.Route{consumer.Apply("Placed", func(ctx context.Context, tx *store.Tx, e consumer.Event[placed]) error {
		_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "note", AggregateID: e.AggregateID, Type: "Noted", Data: placed{}})
		return errorsOf(err, record(name)(ctx, tx, e))
	})}
	return o
}

func errorsOf(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// placeAndReport stores an order with its event, and says so when it is told that
// both are durable.
func placeAndReport(ctx context.Context, n *node.Node, write transactionFunc, aggregate string) error {
	var id string
	err := write(ctx, func(tx outbox.Execer) error {
		a, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed", Data: placed{}})
		if err != nil {
			return err
		}
		id = a[0].ID
		_, err = tx.ExecContext(ctx, `INSERT INTO orders VALUES (?)`, id)
		return err
	})
	if err == nil {
		_, err = fmt.Println("ack", id)
	}
	return err
}

// transactionFunc runs fn in a transaction.
type transactionFunc func(ctx context.Context, fn func(outbox.Execer) error) error

func inUpdate(n *node.Node) transactionFunc {
	return func(ctx context.Context, fn func(outbox.Execer) error) error {
		return n.Update(ctx, func(tx *store.Tx) error { return fn(tx) })
	}
}

// inPool uses store.OpenSQL as a library for database/sql would.
func inPool(pool *sql.DB) transactionFunc {
	return func(ctx context.Context, fn func(outbox.Execer) error) error {
		tx, err := pool.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := fn(tx); err != nil {
			return err
		}
		return tx.Commit()
	}
}

// powerOutside is another program: plain SQL on a connection of its own, whose
// commits do not wait for the disk.
func powerOutside(path string) int {
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(60000)&_pragma=synchronous(1)")
	if err == nil {
		db.SetMaxOpenConns(1)
		for i := 0; err == nil && i < 5*ordersPerWriter; i++ {
			_, err = db.Exec(`INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, 'Placed', '{"n":1}')`, fmt.Sprint("outside", i%5))
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "outsider:", err)
		return 3
	}
	return 0
}

// powerRecording is a recorded run, with the moments at which each event was acknowledged and published.
type powerRecording struct {
	*testkit.Recording
	acked     map[string]int // event id → moment at which the caller was told
	published map[string]int // event id → moment at which the stream's file was written
	random    *rand.Rand
}

// recorded are the traces by synchronous setting, each in the directory whose
// changes it tells.
var recorded = map[string]string{}

// forgetRecordings is called when no test has failed.
func forgetRecordings() {
	for _, trace := range recorded {
		_ = os.RemoveAll(filepath.Dir(trace))
	}
}

func recordPower(t *testing.T, synchronous string) *powerRecording {
	t.Helper()
	if err := testkit.CanRecord(); err != nil {
		t.Skip("THE POWER CUT IS NOT TESTED: ", err)
	}
	trace := os.Getenv("OUTLOG_TEST_TRACE")
	if trace == "" {
		trace = recorded[synchronous]
	}
	if trace == "" {
		dir, err := os.MkdirTemp(platform.Resolve(os.TempDir()), "outlog-power-*")
		require.NoError(t, err)
		trace = filepath.Join(dir, "strace")
		recorded[synchronous] = trace
		env := []string{childDir + "=" + filepath.Join(dir, "data"), powerMode + "=" + synchronous, "GOMAXPROCS=2"}
		require.NoError(t, testkit.Record(trace, t.Output(), env, os.Args[0]))
		require.NoError(t, os.RemoveAll(filepath.Join(dir, "data"))) // Next to its original, a copy would be paused.
	}
	t.Logf("OUTLOG_TEST_TRACE=%s", trace)
	seed := testkit.Seed(t)
	began := time.Now()
	r, err := testkit.LoadRecording(trace, filepath.Dir(trace))
	require.NoError(t, err)
	p := &powerRecording{Recording: r, acked: map[string]int{}, published: map[string]int{}, random: rand.New(rand.NewPCG(seed, 0))}
	for _, s := range r.Said {
		if id, ok := strings.CutPrefix(s.Text, "ack "); ok {
			p.acked[strings.TrimSpace(id)] = s.At
		}
	}
	ids := regexp.MustCompile(`ce-id: ?([0-9A-HJKMNP-TV-Z]{26})`)
	r.Written(func(at int, name string, data []byte) {
		if !strings.HasSuffix(name, ".blk") {
			return
		}
		for _, m := range ids.FindAllSubmatch(data, -1) {
			if _, again := p.published[string(m[1])]; !again {
				p.published[string(m[1])] = at
			}
		}
	})
	t.Logf("%d moments, %d acknowledged, %d published, read in %v", r.Moments(), len(p.acked), len(p.published), time.Since(began).Round(time.Millisecond))
	orders := powerRuns * powerWriters * ordersPerWriter
	require.Len(t, p.acked, orders)
	require.Greater(t, len(p.published), orders)
	for _, name := range r.Mapped {
		require.Equal(t, "data/outlog.db-shm", name, "only what SQLite recreates may be written through memory")
	}
	return p
}

// idsUpTo returns the ids that were recorded up to a moment.
func idsUpTo(moment int, ids map[string]int) (due []string) {
	for id, m := range ids {
		if m <= moment {
			due = append(due, id)
		}
	}
	slices.Sort(due)
	return due
}

// moments chooses when to cut the power: half of the moments are those at which
// something was just promised, to a caller or on the stream.
func (p *powerRecording) moments(n int) (chosen []int) {
	promised := slices.Sorted(maps.Values(p.acked))
	promised = append(promised, slices.Sorted(maps.Values(p.published))...)
	for i := range n {
		m := p.random.IntN(p.Moments())
		if i%2 == 0 {
			m = promised[p.random.IntN(len(promised))]
		}
		chosen = append(chosen, m)
	}
	slices.Sort(chosen)
	return chosen
}

// cut writes what a power cut leaves, into a directory of its own that a data
// directory is in.
func (p *powerRecording) cut(t *testing.T, d *testkit.Disk, loss testkit.Loss) (dir string) {
	t.Helper()
	root := t.TempDir()
	dir = filepath.Join(root, "data")
	require.NoError(t, d.Cut(root, loss, p.random))
	shm := node.DatabasePath(dir) + "-shm"
	if _, err := os.Stat(shm); err == nil && p.random.IntN(2) == 0 { // whatever memory was written back
		junk := make([]byte, 32<<10)
		for i := range junk {
			junk[i] = byte(p.random.Uint32())
		}
		require.NoError(t, os.WriteFile(shm, junk, 0o600))
	} else {
		_ = os.Remove(shm)
	}
	return dir
}

// survivingData is the content of a database after a power cut.
type survivingData struct {
	log     []string // event ids in order
	orders  []string // sorted
	cursors map[string]int64
}

func (r survivingData) missingIDs(ids []string) (missing []string) {
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return slices.Contains(r.log, id) })
}

// inspectAfterCut opens a directory as a node does, without letting it move anything, and
// checks what must hold whatever was lost: all checks pass, an order is there
// if and only if its event is, and each consumer has the effects of exactly the
// events up to its cursor.
func inspectAfterCut(t *testing.T, dir string) (r survivingData) {
	t.Helper()
	n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, n.Close()) }()
	verify(t, n)
	r.log = column(t, n, `SELECT event_id FROM outbox ORDER BY position`)
	if len(column(t, n, `SELECT name FROM sqlite_schema WHERE name = 'effects'`)) == 0 {
		require.Empty(t, r.log)
		return r
	}
	r.orders = column(t, n, `SELECT id FROM orders ORDER BY id`)
	require.Equal(t, column(t, n, `SELECT event_id FROM outbox WHERE type = 'Placed' AND aggregate_id NOT LIKE 'outside%' ORDER BY event_id`), r.orders)
	r.cursors = map[string]int64{}
	for _, name := range column(t, n, `SELECT name FROM outlog_consumers`) {
		var cursor int64
		require.NoError(t, n.Store().Reader().QueryRow(`SELECT position FROM outlog_consumers WHERE name = ?`, name).Scan(&cursor))
		require.Equal(t, column(t, n, `SELECT event_id FROM outbox WHERE type = 'Placed' AND position <= ? ORDER BY position`, cursor), effectIDs(t, n, name))
		r.cursors[name] = cursor
	}
	return r
}

// column returns the only column of a query.
func column(t *testing.T, n *node.Node, query string, args ...any) (values []string) {
	t.Helper()
	rows, err := n.Store().Reader().QueryContext(t.Context(), query, args...)
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var v string
		require.NoError(t, rows.Scan(&v))
		values = append(values, v)
	}
	require.NoError(t, rows.Err())
	return values
}

// resumeAndVerify starts a node on a directory, has it append one more event, and waits
// until everything in the log is applied, once and in order, and on the stream,
// which holds nothing else. The node runs until the test ends.
func resumeAndVerify(t *testing.T, dir string) *node.Node {
	t.Helper()
	n, _ := start(t, node.Options{Dir: dir}, recorder("a", "Placed"), recorder("b", "Placed"))
	last := appendOne(t, n, "outside the load", "Placed", 1) // at the position of what was lost
	want := column(t, n, `SELECT event_id FROM outbox WHERE type = 'Placed' ORDER BY position`)
	for _, name := range []string{"a", "b"} {
		waitApplied(t, n, name, last.Position)
		requireAppliedOnce(t, n, name, want)
	}
	requireStreamAgrees(t, n)
	return n
}

// TestPowerCut: at FULL, at any moment and with any loss of unsynced data, every acknowledged
// order and its event are there, nothing is on the stream that is not in the log, and a node
// that resumes from there applies every event once, in order.
func TestPowerCut(t *testing.T) {
	recording := recordPower(t, "FULL")
	disk := recording.Disk()
	cuts := testkit.Sized(5, 200)

	for i, moment := range recording.moments(cuts) {
		require.NoError(t, disk.Advance(moment))
		loss := testkit.AnyLoss(recording.random)
		t.Run(fmt.Sprintf("%d %v", moment, loss), func(t *testing.T) {
			dir := recording.cut(t, disk, loss)

			survived := inspectAfterCut(t, dir)
			require.Empty(t, survived.missingIDs(idsUpTo(moment, recording.acked)), "acknowledged, and lost")
			require.Empty(t, survived.missingIDs(idsUpTo(moment, recording.published)), "published, and lost")
			if i%cutsPerResume == 0 {
				resumeAndVerify(t, dir)
			}
		})
	}

	t.Run("a consumer's unsynced batch is lost", func(t *testing.T) {
		testkit.OnlyWhole(t)

		// Few moments have such a batch, so the sample above may miss them all.
		const candidates = 400
		disk := recording.Disk()
		for _, moment := range recording.moments(candidates) {
			require.NoError(t, disk.Advance(moment))
			dir := recording.cut(t, disk, testkit.LoseEverything)
			synced := inspectAfterCut(t, dir)
			written := inspectAfterCut(t, recording.cut(t, disk, testkit.LoseNothing))

			if written.cursors["a"] > synced.cursors["a"] || written.cursors["b"] > synced.cursors["b"] {
				resumeAndVerify(t, dir)
				return
			}
		}
		t.Fatal("no power cut took a consumer's batch back: the recording proves nothing about it")
	})
}

// cutsPerResume is how many power cuts are inspected for each one from which a node also resumes.
const cutsPerResume = 10

// TestPowerCutAtNormal: without syncs, acknowledged orders are lost, which shows
// that the recording detects losses. They are lost whole and from the end, and none
// had been published for others to read.
func TestPowerCutAtNormal(t *testing.T) {
	testkit.OnlyWhole(t) // it needs a recording of its own
	recording := recordPower(t, "NORMAL")
	disk := recording.Disk()

	const cuts = 100
	lost := 0
	for i, moment := range recording.moments(cuts) {
		require.NoError(t, disk.Advance(moment))
		loss := testkit.AnyLoss(recording.random)
		t.Run(fmt.Sprintf("%d %v", moment, loss), func(t *testing.T) {
			dir := recording.cut(t, disk, loss)

			survived := inspectAfterCut(t, dir)
			lost += len(survived.missingIDs(idsUpTo(moment, recording.acked)))
			require.Empty(t, survived.missingIDs(idsUpTo(moment, recording.published)), "published, and lost")
			if i%cutsPerResume == 0 {
				resumeAndVerify(t, dir)
			}
		})
	}

	require.Positive(t, lost, "no acknowledged order was lost at NORMAL: the recording proves nothing")
	t.Logf("%d acknowledged orders lost", lost)
}

// TestPowerCutWithLyingDisk: from some moment on the database's syncs do
// nothing, and the stream keeps everything. So the stream holds events that the
// log does not have; they are never applied, and the next start removes them.
func TestPowerCutWithLyingDisk(t *testing.T) {
	testkit.OnlyWhole(t)
	recording := recordPower(t, "FULL")
	publishedAt := slices.Sorted(maps.Values(recording.published))
	const (
		cuts        = 8
		lyingMargin = 50 // the disk starts to lie at least this many events before the end
		cutWindow   = 40 // the power fails during this many last events
	)

	ghosts := 0
	for range cuts {
		liesFrom := publishedAt[recording.random.IntN(len(publishedAt)-lyingMargin)]
		cutAt := publishedAt[len(publishedAt)-1-recording.random.IntN(cutWindow)]
		t.Run(fmt.Sprintf("%d to %d", liesFrom, cutAt), func(t *testing.T) {
			disk := recording.Disk()
			require.NoError(t, disk.Advance(liesFrom))
			disk.Lie(func(name string) bool { return !strings.Contains(name, "jetstream") })
			require.NoError(t, disk.Advance(cutAt))

			// The database loses all unsynced writes, and the stream loses none.
			dir := recording.cut(t, disk, testkit.LoseEverything)
			stream := filepath.Join(dir, "jetstream")
			completeStream := filepath.Join(recording.cut(t, disk, testkit.LoseNothing), "jetstream")
			require.NoError(t, os.RemoveAll(stream))
			require.NoError(t, os.Rename(completeStream, stream))
			lostIDs := inspectAfterCut(t, dir).missingIDs(idsUpTo(cutAt, recording.published))
			ghosts += len(lostIDs)

			n := resumeAndVerify(t, dir)

			if len(lostIDs) > 0 {
				require.Positive(t, n.Status().Relay.Reconciled)
			}
		})
	}

	require.Positive(t, ghosts, "the stream never held what the log had lost")
	t.Logf("%d ghosts", ghosts)
}
