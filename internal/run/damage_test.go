package run

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/base/damage"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/kind"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/pruning"
	"outlog/internal/maintenance/retention"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// row is a committed row, as the test's ledger knows it.
type row struct {
	aggregate, eventType, payload string
	targets                       []string // that must get it
	headers                       string   // JSON members, each after a comma
}

// damageFixture is a folder with an application's file and a log, and a ledger of what was committed and what
// has arrived.
type damageFixture struct {
	t       *testing.T
	dir     string
	targets string
	rows    map[string]row // by the header source_row

	mu      sync.Mutex
	verdict func(target, aggregate string) dispatch.Verdict
	arrived map[string]bool // "TARGET ROW"
	changed []string        // the events that differed from their rows
}

// ledgerTarget is the receiver of a target.
type ledgerTarget struct {
	kind.Target
	name string
	shop *damageFixture
}

func (r ledgerTarget) Open(kind.Env) (kind.Sender, error) { return r, nil }
func (r ledgerTarget) Close()                             {}

func (r ledgerTarget) Send(_ context.Context, e kind.Event) dispatch.Result {
	f := r.shop
	f.mu.Lock()
	defer f.mu.Unlock()
	var d document.Event
	_ = json.Unmarshal(e.Body, &d)
	number := d.Headers[outbox.SourceRow]
	if want := f.rows[number]; d.AggregateID != want.aggregate || d.Type != want.eventType || string(d.Payload) != want.payload {
		f.changed = append(f.changed, fmt.Sprintf("%.300s", e.Body))
	}
	if row, known := f.rows[number]; known && row.targets == nil {
		f.t.Errorf("the superseded row %s was sent", number)
	}
	verdict := f.verdict(r.name, d.AggregateID)
	if verdict == dispatch.Delivered {
		f.arrived[r.name+" "+number] = true
	}
	return dispatch.Result{Verdict: verdict, Status: "as the test says"}
}

func accepts(string, string) dispatch.Verdict { return dispatch.Delivered }

func (f *damageFixture) database() string { return filepath.Join(f.dir, "app.db.outlog", "outlog.db") }

func (f *damageFixture) config() *Config {
	path := filepath.Join(f.dir, FileName)
	require.NoError(f.t, os.WriteFile(path, []byte("database: app.db\ndeliver:\n"+f.targets), 0o600))
	c, err := Read(path)
	require.NoError(f.t, err)
	for i := range c.Targets {
		c.Targets[i].To = ledgerTarget{c.Targets[i].To, c.Targets[i].Name, f}
	}
	return c
}

func (f *damageFixture) inApplication(do func(*sql.DB) error) {
	db, err := sql.Open("sqlite", filepath.Join(f.dir, "app.db"))
	require.NoError(f.t, err)
	require.NoError(f.t, errors.Join(do(db), db.Close()))
}

func (f *damageFixture) commit(rows ...row) {
	f.inApplication(func(db *sql.DB) error {
		for _, r := range rows {
			var number string
			err := db.QueryRow(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers) VALUES ('order', ?, ?, ?, '{"by":"<Zoë>"' || ? || '}') RETURNING id`,
				r.aggregate, r.eventType, r.payload, r.headers).Scan(&number)
			if err != nil {
				return err
			}
			f.rows[number] = r
		}
		return nil
	})
}

// runOnce runs Once. With a damaged log that may fail in any way, and it is ended soon after a suspicion.
func (f *damageFixture) runOnce() error {
	ctx, cancel := context.WithTimeout(f.t.Context(), testkit.Limit)
	defer cancel()
	r, err := Open(ctx, f.config(), Options{Once: true, From: intake.Beginning, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	var watching sync.WaitGroup
	watching.Go(func() {
		for retry.Sleep(ctx, 20*time.Millisecond) {
			if damage.ReadMarker(f.database()) != nil || len(r.node.Store().Risks()) > 0 {
				retry.Sleep(ctx, 300*time.Millisecond)
				cancel()
			}
		}
	})
	_, err = r.Once(ctx)
	require.NotErrorIs(f.t, ctx.Err(), context.DeadlineExceeded, "the run hangs, and reports nothing")
	cancel()
	watching.Wait()
	return errors.Join(err, r.Close())
}

// operate does what a command does.
func (f *damageFixture) operate(do func(context.Context, *store.DB) error) error {
	db, err := store.Open(f.t.Context(), store.Options{Path: f.database(), NoMigrate: true})
	if err != nil {
		return err
	}
	return errors.Join(do(f.t.Context(), db), db.Close())
}

func trim(ctx context.Context, db *store.DB) error {
	known, err := intake.KnownSources(ctx, db.Engine())
	if err != nil || len(known) == 0 {
		return err
	}
	proof, err := intake.Prove(ctx, db.Engine())
	if err != nil {
		return err
	}
	file, err := appfile.New(appfile.Options{Path: known[0].Path, Trim: true})
	if err != nil {
		return err
	}
	_, err = intake.Trim(ctx, db.Engine(), known[0], file, proof)
	return errors.Join(err, file.Close())
}

func pruneAll(ctx context.Context, db *store.DB) error {
	log, err := outbox.OpenReader(ctx, db.Engine())
	if err != nil {
		return err
	}
	_, err = retention.Prune(ctx, db.Engine(), log, retention.Options{Rule: retention.Rule{OlderThan: time.Microsecond}, Needs: pruning.Needs{NoRelay: true}})
	return err
}

func resume(ctx context.Context, db *store.DB) error {
	_, err := admin.Resume(ctx, db.Engine(), "erp", "")
	return err
}

// missingDeliveries returns the deliveries that have not arrived, and those of them whose row is gone.
func (f *damageFixture) missingDeliveries() (all, lost []string) {
	var left []string
	f.inApplication(func(db *sql.DB) (err error) {
		left, err = store.All(f.t.Context(), db, scanText, `SELECT id FROM outbox`)
		return err
	})
	for number, r := range f.rows {
		for _, target := range r.targets {
			if f.arrived[target+" "+number] {
				continue
			}
			all = append(all, target+" "+number)
			if !slices.Contains(left, number) {
				lost = append(lost, target+" "+number)
			}
		}
	}
	return all, lost
}

// newDamageFixture plays a random history, and returns the contents that the log has had. At its end the log has
// finished, pruned, failing, dead and waiting events, and the table has invalid rows and rows behind those.
func newDamageFixture(t *testing.T, random *rand.Rand) (f *damageFixture, contents [][]byte) {
	a := newApp(t)
	require.NoError(t, a.db.Close())
	f = &damageFixture{t: t, dir: a.dir, rows: map[string]row{}, arrived: map[string]bool{}}
	const settings = `webhook: "https://shop.example", backoff: 1ms..1ms, attempts: 1000`
	f.targets = "  crm: { " + settings + " }\n  erp: { " + settings + ", types: Invoiced }\n"
	for round := range 6 {
		if round == 3 {
			f.targets += "  late: { " + settings + " }\n"
			require.NoError(t, f.runOnce())
		}
		failing := map[string]bool{}
		for range 4 {
			failing[fmt.Sprint([]string{"crm", "erp", "late"}[random.IntN(3)], " a", random.IntN(12))] = round > 0
		}
		f.verdict = func(target, aggregate string) dispatch.Verdict {
			switch {
			case target == "crm" && aggregate == "dead":
				return dispatch.Dead
			case failing[target+" "+aggregate]:
				return dispatch.Failed
			}
			return dispatch.Delivered
		}
		f.commit(randomRows(random, round)...)
		require.NoError(t, f.runOnce())
		require.NoError(t, f.operate(func(ctx context.Context, db *store.DB) (err error) {
			switch round {
			case 1:
				return errors.Join(trim(ctx, db), pruneAll(ctx, db))
			case 4:
				_, err = admin.Pause(ctx, db.Engine(), "erp", "")
			}
			return err
		}))
		content, err := os.ReadFile(f.database())
		require.NoError(t, err)
		contents = append(contents, append(content, make([]byte, -len(content)&(blockSize-1))...)) // whole blocks
	}
	return f, contents
}

func randomRows(random *rand.Rand, round int) (rows []row) {
	for i := range 25 {
		r := row{aggregate: fmt.Sprint("a", random.IntN(12)), eventType: "Placed", targets: []string{"crm"}}
		r.payload = fmt.Sprintf(`{"amount":%d,"fill":"%s"}`, 1000+random.IntN(9000), strings.Repeat("x", []int{10, 10, 10, 300, 300, 300, 300, 9000}[random.IntN(8)]))
		if random.IntN(3) == 0 {
			r.eventType, r.targets = "Invoiced", []string{"crm", "erp"}
		}
		if round >= 3 {
			r.targets = append(r.targets, "late")
		}
		switch {
		case i == 0:
			r.aggregate, r.headers = "reminder", supersedesAt(time.Now())+notBefore(time.Now().Add(-time.Second))
		case i == 1 && round < 5: // The next round moves it.
			r.aggregate, r.headers = "reminder", notBefore(time.Now().Add(24*time.Hour))
			r.targets = nil
		case round >= 2 && i == 5:
			r.aggregate = "dead"
		case round == 3 && i == 10:
			r.aggregate, r.payload = "invalid", "{"
		case round > 3 && i == 10:
			r.aggregate = "invalid"
		}
		rows = append(rows, r)
	}
	return rows
}

// copyWith returns a copy of the shop whose log has other content.
func (f *damageFixture) copyWith(t *testing.T, content []byte) *damageFixture {
	c := &damageFixture{t: t, dir: testkit.RealTempDir(t), targets: f.targets, rows: maps.Clone(f.rows), arrived: maps.Clone(f.arrived), verdict: f.verdict}
	require.NoError(t, os.CopyFS(c.dir, os.DirFS(f.dir)))
	require.NoError(t, os.WriteFile(c.database(), content, 0o600))
	return c
}

// corruption replaces bytes of a log.
type corruption struct {
	name   string
	offset int
	data   []byte
}

const blockSize = 4096

// possibleCorruptions lists the ways in which each block of the last content can be damaged. vital are those
// to the blocks that have changed most often, which hold the cursors and the unfinished events.
func possibleCorruptions(random *rand.Rand, contents [][]byte) (vital, others []corruption) {
	now := contents[len(contents)-1]
	for at := 0; at < len(now); at += blockSize {
		page := now[at : at+blockSize]
		var older []corruption
		for age, content := range contents {
			isNew := func(c corruption) bool { return !bytes.Equal(c.data, content[at:at+blockSize]) }
			if at < len(content) && isNew(corruption{data: page}) && (older == nil || isNew(older[len(older)-1])) {
				older = append(older, corruption{fmt.Sprint("as after round ", age), at, content[at : at+blockSize]})
			}
		}
		if len(older) >= 3 {
			vital = slices.Concat(vital, older, pagesOf(older[random.IntN(len(older))], now))
		} else {
			others = append(others, older...)
		}
		others = append(others, corruption{"zeroed", at, make([]byte, blockSize)}, corruption{"has a zeroed sector", at + 512*random.IntN(8), make([]byte, 512)})
		for _, text := range []string{`"amount":`, "xxxxxxxx", "Invoice", "order", `source_row":"`} {
			if i := bytes.Index(page[:blockSize-1], []byte(text)); i >= 0 {
				i += len(text)
				others = append(others, corruption{"has a changed bit after " + text, at + i, []byte{page[i] ^ 1}})
			}
		}
	}
	return vital, others
}

// pagesOf returns a harm for each page that the harm to a block changes.
func pagesOf(c corruption, now []byte) (list []corruption) {
	size := int(binary.BigEndian.Uint16(now[16:]))
	for i := 0; i < blockSize; i += size {
		if page := c.data[i : i+size]; !bytes.Equal(page, now[c.offset+i:][:size]) {
			list = append(list, corruption{fmt.Sprint("page ", i/size, " ", c.name), c.offset + i, page})
		}
	}
	return list
}

// TestRandomDamage checks the promise for one damaged block: each event that has a row arrives unchanged or
// keeps its row. After a recovery, all of them arrive.
func TestRandomDamage(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	original, contents := newDamageFixture(t, random)
	intactLog := contents[len(contents)-1]
	require.NoError(t, os.Remove(original.database())) // Next to its original, a copy would be paused.

	t.Run("undamaged", func(t *testing.T) {
		f := original.copyWith(t, intactLog)

		require.NoError(t, f.deliverAndDelete())

		require.Nil(t, damage.ReadMarker(f.database()))
		require.NoError(t, f.operate(func(ctx context.Context, db *store.DB) error {
			const tables = 4
			blocks, err := store.All(ctx, db.Reader(), scanText, `
				SELECT DISTINCT (rootpage - 1) * page_size / 4096 FROM sqlite_schema, pragma_page_size
				WHERE page_size = 1024 AND name IN ('outlog_meta', 'outlog_consumers', 'outlog_parked', 'intake_rows')`)
			require.Len(t, blocks, tables, "tables that check each other must not share a block")
			return err
		}))

		var keptAggregates []string
		f.inApplication(func(db *sql.DB) (err error) {
			keptAggregates, err = store.All(t.Context(), db, scanText,
				`SELECT DISTINCT aggregate_id FROM outbox WHERE id < (SELECT max(id) FROM outbox) ORDER BY 1`)
			return err
		})
		require.Equal(t, []string{"dead", "invalid"}, keptAggregates, "all other rows are deleted")
	})

	vital, others := possibleCorruptions(random, contents)
	sample := func(list []corruption) []corruption {
		if *exhaustive {
			return list
		}
		random.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
		return list[:min(len(list), testkit.Sized(1, 25))]
	}
	for _, c := range append(sample(vital), sample(others)...) {
		t.Run(fmt.Sprint("block ", c.offset/blockSize, " ", c.name), func(t *testing.T) {
			t.Parallel()
			content := slices.Clone(intactLog)
			copy(content[c.offset:], c.data)
			f := original.copyWith(t, content)

			_ = f.deliverAndDelete() // may fail in any way

			_, lost := f.missingDeliveries()
			require.Empty(t, lost, "these have neither arrived nor kept their rows")

			// Recover with a new log.
			lock, err := platform.Own(f.database())
			require.NoError(t, err)
			_, err = QuarantineLog(lock, filepath.Dir(f.database()))
			require.NoError(t, errors.Join(err, lock.Release()))
			require.NoError(t, f.runOnce())

			missing, _ := f.missingDeliveries()
			isInvalidRow := func(delivery string) bool {
				return f.rows[strings.Fields(delivery)[1]].aggregate == "invalid"
			}
			require.Empty(t, slices.DeleteFunc(missing, isInvalidRow))
			require.Empty(t, f.changed)
		})
	}
}

// deliverAndDelete does everything that deletes, first while the receivers still fail, and then after their repair. No
// step may rely on the note of an earlier one, which a full disk can prevent.
func (f *damageFixture) deliverAndDelete() error {
	var errs []error
	for _, step := range []func() error{
		func() error { return f.operate(trim) },
		f.runOnce,
		func() error {
			f.verdict = accepts
			f.commit(row{"a1", "Invoiced", `{"amount":1}`, []string{"crm", "erp", "late"}, ""})
			return f.operate(resume)
		},
		f.runOnce,
		func() error { return f.operate(pruneAll) },
		func() error { return f.operate(trim) },
	} {
		require.NoError(f.t, damage.RemoveMarker(f.database()))
		errs = append(errs, step())
	}
	return errors.Join(errs...)
}

// flipBit changes one bit of a text in the log.
func flipBit(t *testing.T, dir, text string) {
	content, err := os.ReadFile(node.DatabasePath(dir))
	require.NoError(t, err)
	require.Contains(t, string(content), text)
	changed := text[:len(text)-1] + string(rune(text[len(text)-1]^1))
	require.NoError(t, os.WriteFile(node.DatabasePath(dir), bytes.ReplaceAll(content, []byte(text), []byte(changed)), 0o600))
}

// TestDamagedEventIsRepairedFromItsRow: it is read from its row again, whether it was unread, failing or behind another one. Without
// its row it is dead, and the events of other aggregates continue.
func TestDamagedEventIsRepairedFromItsRow(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	for _, text := range testkit.SampleEvery(4, []string{`"amount":1250`, `"amount":2250`, "Invoiced", `"source_row":"2`}) {
		for _, failed := range []bool{false, true} {
			for _, hasRow := range []bool{true, false} {
				t.Run(fmt.Sprint(text, " failed=", failed, " row=", hasRow), func(t *testing.T) {
					t.Parallel()
					a, crm := newApp(t), newReceiver(t)
					c := a.config("deliver: { crm: { webhook: " + crm.url + ", types: [Placed, Invoiced], backoff: 1ms } }\n")
					once(t, c)
					f := &damageFixture{t: t, dir: a.dir}
					pause := func(ctx context.Context, db *store.DB) error {
						_, err := admin.Pause(ctx, db.Engine(), "crm", "")
						return err
					}
					if !failed {
						require.NoError(t, f.operate(pause))
					}
					a.emit("1", "Placed", `{"amount":1250}`)
					a.emit("1", "Invoiced", `{"amount":2250}`)
					a.emit("2", "Placed", `{"amount":3250}`)
					crm.answer(func(document.Event) int { return 500 })
					once(t, c)
					crm.answer(nil)
					require.NoError(t, f.operate(func(ctx context.Context, db *store.DB) error {
						_, err := admin.Resume(ctx, db.Engine(), "crm", "")
						return err
					}))
					content, err := os.ReadFile(f.database())
					require.NoError(t, err)
					if text == "Invoiced" { // the target's types have it too
						content = bytes.ReplaceAll(content, []byte("Invoicedapplication"), []byte("Invoiceeapplication"))
						require.NoError(t, os.WriteFile(f.database(), content, 0o600))
					} else {
						flipBit(t, c.Dir, text)
					}
					require.Contains(t, verifyFindings(t, c.Dir), "1 event has changed on the disk")
					if !hasRow {
						a.exec(`DELETE FROM outbox WHERE aggregate_id = '1'`)
					}

					summary := once(t, c)
					got := crm.next(t, len(crm.got))
					if hasRow {
						require.ElementsMatch(t, []string{`{"amount":1250}`, `{"amount":2250}`, `{"amount":3250}`}, got)
						require.Empty(t, verifyFindings(t, c.Dir))
						return
					}
					require.Subset(t, []string{`{"amount":1250}`, `{"amount":3250}`}, got)
					require.Contains(t, got, `{"amount":3250}`)
					require.EqualValues(t, 1, summary.Targets[0].Dead)
					require.NoError(t, f.operate(func(ctx context.Context, db *store.DB) error {
						reasons, err := store.All(ctx, db.Reader(), scanText, `SELECT last_error FROM outlog_parked WHERE state = 'dead'`)
						require.Equal(t, []string{damage.ErrCorruptEvent.Error()}, reasons)
						return err
					}))
				})
			}
		}
	}
}

// TestPruningKeepsTheEvidence: it stops while the log is suspect, and before an event that the log has lost.
func TestPruningKeepsTheEvidence(t *testing.T) {
	t.Parallel()
	a, crm := newApp(t), newReceiver(t)
	c := a.config("remove_rows: false\ndeliver: { crm: { webhook: " + crm.url + " } }\n")
	for i := range 4 {
		a.emit(fmt.Sprint(i), "Placed", "{}")
	}
	once(t, c)
	f := &damageFixture{t: t, dir: a.dir}
	damage.MarkIfDamaged(f.database(), damage.Errorf("a read has failed"))
	require.ErrorContains(t, f.operate(pruneAll), "may be damaged")

	require.NoError(t, damage.RemoveMarker(f.database()))
	require.NoError(t, f.operate(func(ctx context.Context, db *store.DB) error {
		return db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `DROP TRIGGER outbox_no_delete; DELETE FROM outbox WHERE position = 2`)
			return err
		})
	}))
	require.ErrorContains(t, f.operate(pruneAll), "has lost the event of a row")
}

// verifyFindings returns the findings of `outlog verify`.
func verifyFindings(t *testing.T, dir string) (findings string) {
	db, err := store.OpenReader(t.Context(), node.DatabasePath(dir))
	require.NoError(t, err)
	defer db.Close()
	results, err := delivery.Verify(t.Context(), db, intake.Check)
	require.NoError(t, err)
	for _, r := range results {
		if !r.OK {
			findings += r.Detail
		}
	}
	return findings
}
