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

	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

const (
	aULID = "01ARZ3NDEKTSV4RRFFQ69G5FAV"
	aUUID = "9ea08bcb-3593-45c3-87cb-aab517ed97a0"
	aTime = "2026-03-04 05:06:07"
)

// keyed inserts a row with the application's own id.
func (r *rig) keyed(key any, payload string) {
	r.t.Helper()
	r.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at) VALUES ('order', '1', 'T', ?, ?, ?)`, payload, key, aTime)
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
	r := newRig(t, store.Options{})
	digits, blob := strings.Repeat("0f", 16), "\x00\xff"+strings.Repeat("\x01", 14)
	for _, key := range []any{strings.ToLower(aULID), aUUID, digits, []byte(blob)} {
		r.keyed(key, `{}`)
	}
	r.follow()
	require.Equal(t, []string{aULID, firstFormatID(aUUID).String(), firstFormatID(digits).String(), firstFormatID(blob).String()}, r.ids())
	require.Equal(t, []string{strings.ToLower(aULID), aUUID, digits, "00ff" + strings.Repeat("01", 14)},
		column(t, r.db.Reader(), `SELECT headers ->> 'source_event_id' FROM outbox ORDER BY position`))
	for key, want := range map[string]int{strings.ToUpper(aUUID): 1, "00ff0101-0101-0101-0101-010101010101": 3} {
		ids, err := intake.EventIDs(t.Context(), r.db, key)
		require.NoError(t, err)
		require.Equal(t, r.ids()[want:want+1], ids)
	}
}

// TestReusedKeys: a row is a repeat only if its content matches too, and a new data directory
// gives the same rows the same ids.
func TestReusedKeys(t *testing.T) {
	t.Parallel()
	for _, key := range []string{aULID, aUUID, "request-7"} {
		var ids [2][]string
		for i := range ids {
			r := newRig(t, store.Options{})
			r.keyed(key, `1`)
			r.keyed(key, `2`)
			r.follow()
			require.Equal(t, []intake.NoticeKind{intake.NoticeReusedKey}, r.noticed(), key)
			r.keyed(key, `2`)
			r.follow()
			require.Equal(t, []string{`1`, `2`}, r.events(), key)
			require.Equal(t, []intake.NoticeKind{intake.NoticeReusedKey, intake.NoticeDuplicate}, r.noticed(), key)
			ids[i] = r.ids()
		}
		require.Equal(t, ids[0], ids[1], key)
	}
}

// TestEqualRowsOfTwoFiles: keys that are not globally unique count within their file, also if
// the files have the same name.
func TestEqualRowsOfTwoFiles(t *testing.T) {
	first, second := newRig(t, store.Options{}), newRig(t, store.Options{})
	second.db, second.log = first.db, first.log
	for _, r := range []*rig{first, second} {
		r.begin(intake.Options{Group: intake.NewGroup(r.db, []string{first.path, second.path})})
		r.keyed(1, `1`)
		r.keyed(nil, `2`)
		r.keyed(aUUID, `3`)
		r.follow()
		require.Empty(t, r.in.Status().Held)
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
			r := newRig(t, store.Options{})
			r.exec(`ALTER TABLE outbox ADD COLUMN other_time DEFAULT '2001-02-03'`)
			for i, key := range []any{aUUID, "k", nil, aULID} {
				r.keyed(key, fmt.Sprint(i))
			}
			r.follow()
			r.reopen(appfile.Options{Columns: columns}, intake.Options{})
			r.exec(`DELETE FROM outbox WHERE id = 4`)
			r.keyed("new", `4`)
			r.follow()
			require.Equal(t, []string{`0`, `1`, `2`, `3`, `4`}, r.events())
		})
	}
}

// importAsFormatOne stores what format 1 left after importing the rows of the table, which were
// inserted by keyed, and migrating.
func (r *rig) importAsFormatOne(keys ...string) {
	var key string
	for i, payload := range r.rows() {
		if key = keys[i]; key == "" {
			text, err := json.Marshal([]any{i + 1, time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC), "order", "1", "T", []byte(payload)})
			require.NoError(r.t, err)
			sum := sha256.Sum256(text)
			key = fmt.Sprintf("row-%x", sum[:16])
		}
		id := firstFormatID(key)
		r.update(`INSERT OR IGNORE INTO intake_known VALUES (?)`, id[:])
		require.NoError(r.t, r.db.Update(r.t.Context(), func(tx *store.Tx) error {
			_, err := r.log.Receive(r.t.Context(), tx, outbox.Received{Event: outbox.Event{ID: id.String(), AggregateType: "order", AggregateID: "1", Type: "T", Payload: []byte(payload)}})
			return err
		}))
	}
	r.update(`INSERT INTO intake_sources (id, name, number, key, updated_at, legacy_through, legacy_head) VALUES (1, ?1, ?2, ?3, 0, ?2, ?2)`, r.path, len(keys), key)
}

// TestRowsOfFormatOne: its rows are not delivered again, whatever changes with the upgrade; a row
// that it dropped for a reused key is delivered now.
func TestRowsOfFormatOne(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*rig){
		"nothing":    func(*rig) {},
		"the cursor": func(r *rig) { r.exec(`DELETE FROM outbox WHERE id = 5`) },
		"the time": func(r *rig) {
			r.reopen(appfile.Options{Columns: map[string]string{"created_at": "'none'"}}, intake.Options{})
			r.exec(`DELETE FROM outbox WHERE event_id IS NULL`) // its key was made of the time
		},
		"the content": func(r *rig) {
			r.reopen(appfile.Options{Columns: map[string]string{"aggregate_type": "'sale'"}}, intake.Options{})
			r.exec(`DELETE FROM outbox WHERE event_id IS NULL`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, store.Options{})
			for i, key := range []any{aUUID, nil, "7", "7", "last"} {
				r.keyed(key, fmt.Sprint(i))
			}
			r.importAsFormatOne(aUUID, "", "7", "7", "last")
			require.Equal(t, []string{`0`, `1`, `2`, `4`}, r.events())
			change(r)
			r.follow()
			r.keyed("last", `5`)
			r.follow()
			require.Equal(t, []string{`0`, `1`, `2`, `4`, `3`, `5`}, r.events())
			ids, err := intake.EventIDs(t.Context(), r.db, aUUID)
			require.NoError(t, err)
			require.Equal(t, r.ids()[:1], ids)
		})
	}
}

// TestBacklogOfFormatOne: the status warns until the events that may have no row are finished.
func TestBacklogOfFormatOne(t *testing.T) {
	r := newRig(t, store.Options{})
	r.keyed("a", `1`)
	r.keyed("b", `2`)
	r.importAsFormatOne("a", "b")
	r.exec(`DELETE FROM outbox WHERE id = 1`)
	r.finish("crm", 0)
	r.follow()
	require.True(t, r.in.Status().HasLegacyBacklog)
	r.finish("crm", 2)
	r.follow()
	require.False(t, r.in.Status().HasLegacyBacklog)
}

// TestMovedFile: cursor, ids and invalid rows follow a file that is moved or renamed, and the start
// does not ask where to begin.
func TestMovedFile(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"app.db", "shop.db"} {
		r := newRig(t, store.Options{})
		r.keyed("invalid", `{`)
		r.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id) SELECT 'order', i, 'T', i, i FROM n`)
		r.follow()
		require.NoError(t, r.app.Close())
		moved := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.Rename(r.path, moved))
		r.path = moved
		r.open()
		r.reopen(appfile.Options{}, intake.Options{})
		require.NoError(t, r.in.Check(t.Context()))
		r.exec(`UPDATE outbox SET payload = '0' WHERE id = 1`)
		_, err := intake.Redrive(t.Context(), r.db, "")
		require.NoError(t, err)
		r.follow()
		require.Len(t, r.events(), 201)
		require.Equal(t, []string{`0`, `1`}, r.events()[199:])
		require.Empty(t, r.noticed())
	}
}

// TestCopyOfAKnownFile: a file whose rows the log knows from another file, which is still
// there, starts without asking.
func TestCopyOfAKnownFile(t *testing.T) {
	r := newRig(t, store.Options{})
	r.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', i, 'T', i FROM n`)
	r.exec(`VACUUM INTO ?`, r.path+".older")
	r.insert(1, `201`)
	r.follow()
	r.reopen(appfile.Options{Path: r.path + ".older"}, intake.Options{})
	require.NoError(t, r.in.Check(t.Context()))
	r.follow()
	require.Len(t, r.events(), 201)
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
			r := newRig(t, store.Options{})
			late := filepath.Join(t.TempDir(), "late.db")
			r.reopen(appfile.Options{Path: late}, intake.Options{From: c.from})
			require.NoError(t, r.in.Begin(t.Context()))
			r.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1 + ?2)
				INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, created_at) SELECT 'order', i, 'T', i, iif(i <= ?1, '2020-01-01', datetime()) FROM n`, c.old, c.rest)
			r.exec(`VACUUM INTO ?`, late)
			if c.asks {
				for range 2 {
					_, err := r.in.Step(t.Context())
					require.ErrorIs(t, err, intake.ErrFrom)
				}
				r.reopen(appfile.Options{Path: late}, intake.Options{From: intake.Now})
				c.rest = 0
			}
			r.follow()
			require.Len(t, r.events(), c.rest)
		})
	}
}

// numbered inserts a row whose event_id is its number, with the same content as all others.
func (r *rig) numbered(number int, createdAt any) {
	r.t.Helper()
	r.exec(`INSERT INTO outbox (id, aggregate_type, aggregate_id, type, payload, event_id, created_at) VALUES (?1, 'door', 'front', 'Opened', '{}', ?1, ?2)`, number, createdAt)
}

// TestRandomRestores: with integer keys, each pair of key and time is one event, however often the
// table is set back to a backup. The first use of a key has the same id in a new data directory.
func TestRandomRestores(t *testing.T) {
	t.Parallel()
	seed := testkit.Seed(t)
	for life := range uint64(testkit.Sized(2, 12)) {
		random := rand.New(rand.NewPCG(seed, life))
		format := []string{time.DateTime, time.RFC1123Z}[life%2]
		r := newRig(t, store.Options{})
		r.exec(`ALTER TABLE outbox ADD COLUMN other_time DEFAULT '2001-02-03'`)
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
				r.numbered(next.number, next.at)
				r.follow()
				if !slices.ContainsFunc(ledger, func(earlier row) bool { return earlier.number == next.number }) {
					firstID[next] = r.ids()[len(ledger)]
				}
				table, ledger = append(table, next), append(ledger, next)
			case n < 7:
				backups = append(backups, slices.Clone(table))
			case n < 8: // as a directory of format 3 has them
				r.update(`UPDATE intake_imported SET created_at = NULL`)
				r.reopen(appfile.Options{}, intake.Options{})
			default:
				table = slices.Clone(backups[random.IntN(len(backups))])
				r.exec(`DELETE FROM outbox`)
				for _, old := range table {
					r.numbered(old.number, old.at)
				}
			}
			if random.IntN(2) == 0 {
				r.follow()
			}
			require.Len(t, r.events(), len(ledger), "life %d, step %d", life, step)
		}
		r.follow()
		r.reopen(appfile.Options{Columns: map[string]string{"created_at": "other_time"}}, intake.Options{})
		r.follow()
		r.exec(`DELETE FROM outbox`)
		for _, old := range backups[len(backups)-1] {
			r.numbered(old.number, old.at)
		}
		r.follow()
		require.Len(t, r.events(), len(ledger), "another column for the time makes no row new")

		lost := newRig(t, store.Options{})
		var want []string
		for _, first := range ledger {
			if id, ok := firstID[first]; ok {
				lost.numbered(first.number, first.at)
				want = append(want, id)
			}
		}
		lost.follow()
		require.Equal(t, want, lost.ids())
	}
}

// TestReusedKeyOfAPrunedEvent: if the first row's time is lost, a row from after the upgrade is new.
func TestReusedKeyOfAPrunedEvent(t *testing.T) {
	r := newRig(t, store.Options{})
	r.numbered(1, aTime)
	r.follow()
	r.update(`UPDATE intake_imported SET created_at = NULL, event_id = randomblob(16)`)
	r.update(`UPDATE intake_sources SET timed_since = unixepoch('2026-06-01') * 1000`)
	r.reopen(appfile.Options{}, intake.Options{})
	r.exec(`UPDATE outbox SET created_at = '2026-06-02'`)
	r.follow()
	require.Len(t, r.events(), 2)
}

// TestRandomRestoresWithLostImportHistory reuses integer keys while the log keeps losing its records of
// imported rows, as through a stale page. Each row must still become exactly one event.
func TestRandomRestoresWithLostImportHistory(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	r := newRig(t, store.Options{})

	var table []string // The created_at of each row, whose key is its number.
	backups := [][]string{nil}
	written := 0
	for step := range 100 {
		switch random.IntN(5) {
		case 0:
			r.update(`DELETE FROM intake_imported; DELETE FROM intake_rows`)
		case 1:
			table = slices.Clone(backups[random.IntN(len(backups))])
			r.exec(`DELETE FROM outbox`)
			for i, createdAt := range table {
				r.numbered(i+1, createdAt)
			}
		default:
			createdAt := time.Date(2020, 1, 1, 0, 0, step, 0, time.UTC).Format(time.DateTime)
			table = append(table, createdAt)
			backups = append(backups, slices.Clone(table))
			r.numbered(len(table), createdAt)
			written++
		}

		r.follow()
		require.Len(t, r.events(), written, "step %d", step)
	}
}
