package intake_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/internal/admin/intakestate"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/outbox"
	"outlog/store"
)

const (
	aULID = "01ARZ3NDEKTSV4RRFFQ69G5FAV"
	aUUID = "9ea08bcb-3593-45c3-87cb-aab517ed97a0"
	aTime = "2026-03-04 05:06:07"
)

// insertWithID inserts a row with the application's own id.
func (f *intakeFixture) insertWithID(key any, payload string) {
	f.t.Helper()
	f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at) VALUES ('order', '1', 'T', ?, ?, ?)`, payload, key, aTime)
}

// firstFormatID is the id that format 1 gives a row with a key that is no ULID and with aTime.
func firstFormatID(key string) ulid.ULID {
	var id ulid.ULID
	sum := sha256.Sum256([]byte(key))
	_ = id.SetTime(uint64(time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC).UnixMilli()))
	_ = id.SetEntropy(sum[:10])
	return id
}

// TestIDsOfUniqueKeys: a ULID is kept, and other unique keys give the ids of format 1.
func TestIDsOfUniqueKeys(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	digits, blob := strings.Repeat("0f", 16), "\x00\xff"+strings.Repeat("\x01", 14)
	for _, key := range []any{strings.ToLower(aULID), aUUID, digits, []byte(blob)} {
		f.insertWithID(key, `{}`)
	}
	f.importAll()
	require.Equal(t, []string{aULID, firstFormatID(aUUID).String(), firstFormatID(digits).String(), firstFormatID(blob).String()}, f.ids())
	require.Equal(t, []string{strings.ToLower(aULID), aUUID, digits, "00ff" + strings.Repeat("01", 14)},
		column(t, f.db.Reader(), `SELECT headers ->> 'source_event_id' FROM outbox ORDER BY position`))
	for key, want := range map[string]int{strings.ToUpper(aUUID): 1, "00ff0101-0101-0101-0101-010101010101": 3} {
		ids, err := intakestate.EventIDs(t.Context(), f.db, key)
		require.NoError(t, err)
		require.Equal(t, f.ids()[want:want+1], ids)
	}
}

// TestReusedKeys: a row is a repeat only if its content matches too, and a new data directory
// gives the same rows the same ids.
func TestReusedKeys(t *testing.T) {
	t.Parallel()
	for _, key := range []string{aULID, aUUID, "request-7"} {
		var ids [2][]string
		for i := range ids {
			f := newIntakeFixture(t, store.Options{})
			f.insertWithID(key, `1`)
			f.insertWithID(key, `2`)
			f.importAll()
			require.Equal(t, []intake.NoticeKind{intake.NoticeReusedKey}, f.noticeKinds(), key)
			f.insertWithID(key, `2`)
			f.importAll()
			require.Equal(t, []string{`1`, `2`}, f.events(), key)
			require.Equal(t, []intake.NoticeKind{intake.NoticeReusedKey, intake.NoticeDuplicate}, f.noticeKinds(), key)
			ids[i] = f.ids()
		}
		require.Equal(t, ids[0], ids[1], key)
	}
}

// TestEqualRowsOfTwoFiles: keys that are not globally unique count within their file, also if
// the files have the same name.
func TestEqualRowsOfTwoFiles(t *testing.T) {
	first, second := newIntakeFixture(t, store.Options{}), newIntakeFixture(t, store.Options{})
	second.db, second.log = first.db.DB.Engine(), first.log.Log.Engine()
	for _, f := range []*intakeFixture{first, second} {
		f.restartIntake(intake.Options{Group: intake.NewGroup(f.db, []string{first.path, second.path})})
		f.insertWithID(1, `1`)
		f.insertWithID(nil, `2`)
		f.insertWithID(aUUID, `3`)
		f.importAll()
		require.Empty(t, f.intake.Status().Held)
	}
	require.Equal(t, []string{`1`, `2`, `3`, `1`, `2`}, first.events())
}

// TestChangedColumns: no choice of columns makes an imported row new, also if the table is then
// read from its beginning.
func TestChangedColumns(t *testing.T) {
	t.Parallel()
	for name, columns := range map[string]map[string]string{
		"time":    {"created_at": "other_time"},
		"content": {"aggregate_type": "'sale'"},
		"key":     {"event_id": "id"},
		"all":     {"event_id": "id", "created_at": "other_time", "aggregate_id": "id"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newIntakeFixture(t, store.Options{})
			f.exec(`ALTER TABLE outbox ADD COLUMN other_time DEFAULT '2001-02-03'`)
			for i, key := range []any{aUUID, "k", nil, aULID} {
				f.insertWithID(key, fmt.Sprint(i))
			}
			f.importAll()
			f.reopen(appfile.Options{Columns: columns}, intake.Options{})
			f.exec(`DELETE FROM outbox WHERE id = 4`)
			f.insertWithID("new", `4`)
			f.importAll()
			require.Equal(t, []string{`0`, `1`, `2`, `3`, `4`}, f.events())
		})
	}
}

// importAsFormatOne stores what format 1 left after importing the rows of the table, which were
// inserted by keyed, and migrating.
func (f *intakeFixture) importAsFormatOne(keys ...string) {
	var key string
	for i, payload := range f.rows() {
		if key = keys[i]; key == "" {
			text, err := json.Marshal([]any{i + 1, time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), "order", "1", "T", []byte(payload)})
			require.NoError(f.t, err)
			sum := sha256.Sum256(text)
			key = fmt.Sprintf("row-%x", sum[:16])
		}
		id := firstFormatID(key)
		f.execInLog(`INSERT OR IGNORE INTO intake_known VALUES (?)`, id[:])
		require.NoError(f.t, f.db.Update(f.t.Context(), func(tx *store.Tx) error {
			_, err := f.log.Receive(f.t.Context(), tx, outbox.Received{Event: outbox.Event{ID: id.String(), AggregateType: "order", AggregateID: "1", Type: "T", Payload: []byte(payload)}})
			return err
		}))
	}
	f.execInLog(`INSERT INTO intake_sources (id, name, number, key, updated_at, legacy_through, legacy_head) VALUES (1, ?1, ?2, ?3, 0, ?2, ?2)`, f.path, len(keys), key)
}

// TestRowsOfFormatOne: its rows are not delivered again, whatever changes with the upgrade; a row
// that it dropped for a reused key is delivered now.
func TestRowsOfFormatOne(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*intakeFixture){
		"nothing":    func(*intakeFixture) {},
		"the cursor": func(f *intakeFixture) { f.exec(`DELETE FROM outbox WHERE id = 5`) },
		"the time": func(f *intakeFixture) {
			f.reopen(appfile.Options{Columns: map[string]string{"created_at": "'none'"}}, intake.Options{})
			f.exec(`DELETE FROM outbox WHERE event_id IS NULL`) // its key was made of the time
		},
		"the content": func(f *intakeFixture) {
			f.reopen(appfile.Options{Columns: map[string]string{"aggregate_type": "'sale'"}}, intake.Options{})
			f.exec(`DELETE FROM outbox WHERE event_id IS NULL`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newIntakeFixture(t, store.Options{})
			for i, key := range []any{aUUID, nil, "7", "7", "last"} {
				f.insertWithID(key, fmt.Sprint(i))
			}
			f.importAsFormatOne(aUUID, "", "7", "7", "last")
			require.Equal(t, []string{`0`, `1`, `2`, `4`}, f.events())
			change(f)
			f.importAll()
			f.insertWithID("last", `5`)
			f.importAll()
			require.Equal(t, []string{`0`, `1`, `2`, `4`, `3`, `5`}, f.events())
			ids, err := intakestate.EventIDs(t.Context(), f.db, aUUID)
			require.NoError(t, err)
			require.Equal(t, f.ids()[:1], ids)
		})
	}
}

// TestBacklogOfFormatOne: the status warns until the events that may have no row are finished.
func TestBacklogOfFormatOne(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.insertWithID("a", `1`)
	f.insertWithID("b", `2`)
	f.importAsFormatOne("a", "b")
	f.exec(`DELETE FROM outbox WHERE id = 1`)
	f.setCursor("crm", 0)
	f.importAll()
	require.True(t, f.intake.Status().HasLegacyBacklog)
	f.setCursor("crm", 2)
	f.importAll()
	require.False(t, f.intake.Status().HasLegacyBacklog)
}

// TestMovedFile: cursor, ids and invalid rows follow a file that is moved or renamed, and the start
// does not ask where to begin.
func TestMovedFile(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"app.db", "shop.db"} {
		f := newIntakeFixture(t, store.Options{})
		f.insertWithID("invalid", `{`)
		f.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id) SELECT 'order', i, 'T', i, i FROM n`)
		f.importAll()
		require.NoError(t, f.app.Close())
		moved := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.Rename(f.path, moved))
		f.path = moved
		f.open()
		f.reopen(appfile.Options{}, intake.Options{})
		require.NoError(t, f.intake.Check(t.Context()))
		f.exec(`UPDATE outbox SET payload = '0' WHERE id = 1`)
		_, err := intake.Redrive(t.Context(), f.db, "")
		require.NoError(t, err)
		f.importAll()
		require.Len(t, f.events(), 201)
		require.Equal(t, []string{`0`, `1`}, f.events()[199:])
		require.Empty(t, f.noticeKinds())
	}
}

// TestCopyOfAKnownFile: a file whose rows the log knows from another file, which is still
// there, starts without asking.
func TestCopyOfAKnownFile(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', i, 'T', i FROM n`)
	f.exec(`VACUUM INTO ?`, f.path+".older")
	f.insert(1, `201`)
	f.importAll()
	f.reopen(appfile.Options{Path: f.path + ".older"}, intake.Options{})
	require.NoError(t, f.intake.Check(t.Context()))
	f.importAll()
	require.Len(t, f.events(), 201)
}

// TestFileThatAppearsLate: with From now, the rows from before the start are skipped and those
// from after it are imported. Many rows that show neither need a decision.
func TestFileThatAppearsLate(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		from      string
		old, rest int
		asks      bool
	}{
		"old rows":      {from: intake.Now, old: 600},
		"old and new":   {from: intake.Now, old: 5, rest: 7},
		"many new rows": {from: intake.Now, rest: 200, asks: true},
		"no decision":   {rest: 200},
	} {
		t.Run(name, func(t *testing.T) {
			f := newIntakeFixture(t, store.Options{})
			late := filepath.Join(t.TempDir(), "late.db")
			f.reopen(appfile.Options{Path: late}, intake.Options{From: c.from})
			require.NoError(t, f.intake.Begin(t.Context()))
			f.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1 + ?2)
				INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, created_at) SELECT 'order', i, 'T', i, iif(i <= ?1, '2020-01-01', datetime()) FROM n`, c.old, c.rest)
			f.exec(`VACUUM INTO ?`, late)
			if c.asks {
				for range 2 {
					_, err := f.intake.Step(t.Context())
					require.ErrorIs(t, err, intake.ErrFrom)
				}
				f.reopen(appfile.Options{Path: late}, intake.Options{From: intake.Now})
				c.rest = 0
			}
			f.importAll()
			require.Len(t, f.events(), c.rest)
		})
	}
}

// insertNumbered inserts a row whose event_id is its number, with the same content as all others.
func (f *intakeFixture) insertNumbered(number int, createdAt any) {
	f.t.Helper()
	f.exec(`INSERT INTO outbox (id, aggregate_type, aggregate_id, type, payload, event_id, created_at) VALUES (?1, 'door', 'front', 'Opened', '{}', ?1, ?2)`, number, createdAt)
}

// TestRandomRestores: with integer keys, each pair of key and time is one event, however often the
// table is set back to a backup. The first use of a key has the same id in a new data directory.
func TestRandomRestores(t *testing.T) {
	t.Parallel()
	seed := testkit.Seed(t)
	for history := range uint64(testkit.Sized(2, 12)) {
		random := rand.New(rand.NewPCG(seed, history))
		format := []string{time.DateTime, time.RFC1123Z}[history%2]
		f := newIntakeFixture(t, store.Options{})
		f.exec(`ALTER TABLE outbox ADD COLUMN other_time DEFAULT '2001-02-03'`)
		f.importAll() // A first start would ask about old rows with an unread column.
		type row struct {
			number int
			at     string
		}
		var table []row
		backups, ledger, firstID := [][]row{nil}, []row{}, map[row]string{}
		for step := range 60 {
			switch n := random.IntN(10); {
			case n < 6:
				next := row{len(table) + 1, time.Date(2020, 1, 1, 0, 0, step, 0, time.UTC).Format(format)}
				f.insertNumbered(next.number, next.at)
				f.importAll()
				if !slices.ContainsFunc(ledger, func(earlier row) bool { return earlier.number == next.number }) {
					firstID[next] = f.ids()[len(ledger)]
				}
				table, ledger = append(table, next), append(ledger, next)
			case n < 7:
				backups = append(backups, slices.Clone(table))
			case n < 8: // as a directory of format 3 has them
				f.execInLog(`UPDATE intake_imported SET created_at = NULL`)
				f.reopen(appfile.Options{}, intake.Options{})
			default:
				table = slices.Clone(backups[random.IntN(len(backups))])
				f.exec(`DELETE FROM outbox`)
				for _, old := range table {
					f.insertNumbered(old.number, old.at)
				}
			}
			if random.IntN(2) == 0 {
				f.importAll()
			}
			require.Len(t, f.events(), len(ledger), "history %d, step %d", history, step)
		}
		f.importAll()
		f.reopen(appfile.Options{Columns: map[string]string{"created_at": "other_time"}}, intake.Options{})
		f.importAll()
		f.exec(`DELETE FROM outbox`)
		for _, old := range backups[len(backups)-1] {
			f.insertNumbered(old.number, old.at)
		}
		f.importAll()
		require.Len(t, f.events(), len(ledger), "another column for the time makes no row new")

		lost := newIntakeFixture(t, store.Options{})
		var want []string
		for _, first := range ledger {
			if id, ok := firstID[first]; ok {
				lost.insertNumbered(first.number, first.at)
				want = append(want, id)
			}
		}
		lost.importAll()
		require.Equal(t, want, lost.ids())
	}
}

// TestReusedKeyOfAPrunedEvent: if the first row's time is lost, a row from after the upgrade is new.
func TestReusedKeyOfAPrunedEvent(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.insertNumbered(1, aTime)
	f.importAll()
	f.execInLog(`UPDATE intake_imported SET created_at = NULL, event_id = randomblob(16)`)
	f.execInLog(`UPDATE intake_sources SET timed_since = unixepoch('2026-06-01') * 1000`)
	f.reopen(appfile.Options{}, intake.Options{})
	f.exec(`UPDATE outbox SET created_at = '2026-06-02'`)
	f.importAll()
	require.Len(t, f.events(), 2)
}

// TestRandomRestoresWithLostImportHistory reuses integer keys while the log keeps losing its records of
// imported rows, as through a stale page. Each row must still become exactly one event.
func TestRandomRestoresWithLostImportHistory(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	f := newIntakeFixture(t, store.Options{})

	var table []string // The created_at of each row, whose key is its number.
	backups := [][]string{nil}
	written := 0
	for step := range 100 {
		switch random.IntN(5) {
		case 0:
			f.execInLog(`DELETE FROM intake_imported; DELETE FROM intake_rows`)
		case 1:
			table = slices.Clone(backups[random.IntN(len(backups))])
			f.exec(`DELETE FROM outbox`)
			for i, createdAt := range table {
				f.insertNumbered(i+1, createdAt)
			}
		default:
			createdAt := time.Date(2020, 1, 1, 0, 0, step, 0, time.UTC).Format(time.DateTime)
			table = append(table, createdAt)
			backups = append(backups, slices.Clone(table))
			f.insertNumbered(len(table), createdAt)
			written++
		}

		f.importAll()
		require.Len(t, f.events(), written, "step %d", step)
	}
}
