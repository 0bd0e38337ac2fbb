package capture

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"github.com/stretchr/testify/require"
)

// randomFormat mostly has small pages, so that a few hundred rows make a deep tree.
func randomFormat(random *rand.Rand, n int) format {
	f := format{pageSize: 512, reserved: []int{0, 8, 32}[n%3], autoVacuum: random.IntN(3), encoding: []string{"UTF-8", "UTF-16le", "UTF-16be"}[random.IntN(3)], journal: "wal"}
	if n%4 == 3 {
		f.pageSize <<= random.IntN(8)
	}
	if n%5 == 4 {
		f.journal = []string{"delete", "truncate", "persist"}[random.IntN(3)]
	}
	return f
}

// backup has the application's file and its -wal, by suffix.
type backup map[string]savedFile

type savedFile struct {
	data     []byte
	modified time.Time
}

func (f *captureFixture) backUp() backup {
	b := backup{}
	for _, suffix := range []string{"", "-wal"} {
		if info, err := os.Stat(f.path + suffix); err == nil {
			data, err := os.ReadFile(f.path + suffix)
			require.NoError(f.t, err)
			b[suffix] = savedFile{data, info.ModTime()}
		}
	}
	return b
}

// restore restarts the application on a backup, or on its own file if b is nil. The capture keeps
// what it knows. With rename, the files are new ones.
func (fixture *captureFixture) restore(b backup, rename bool) {
	require.NoError(fixture.t, fixture.capture.Close())
	require.NoError(fixture.t, fixture.app.Close())
	for _, suffix := range []string{"-wal", "-shm", "-journal"} {
		require.NoError(fixture.t, os.RemoveAll(fixture.path+suffix))
	}
	for suffix, f := range b {
		name := fixture.path + suffix + map[bool]string{true: ".new"}[rename]
		require.NoError(fixture.t, os.WriteFile(name, f.data, 0o600))
		require.NoError(fixture.t, os.Chtimes(name, f.modified, f.modified))
		require.NoError(fixture.t, os.Rename(name, fixture.path+suffix))
	}
	fixture.connect()
}

// disturbances is how many kinds disturb has.
const disturbances = 10

// disturb does something that the write-ahead log or a page's bytes do not show, or show too early.
func (h *history) disturb(kind int) {
	change := func(n int) {
		for range n {
			h.commit(h.randomStatement())
		}
	}
	restore := func(b backup) {
		h.restore(b, h.random.IntN(4) == 0)
		h.commit(`SELECT 1`)
	}
	one := func() {
		h.counter++
		h.commit(fmt.Sprintf(`UPDATE t SET a = %d WHERE id = (SELECT id FROM t ORDER BY (CAST(id AS INTEGER) + 1) * %d %% 1009 LIMIT 1)`, h.counter, 1+h.random.IntN(1000)))
	}
	switch kind {
	case 0: // frames that no scan has seen are checkpointed, and others follow
		change(1)
		h.exec(`PRAGMA wal_checkpoint(` + []string{"PASSIVE", "FULL", "RESTART", "TRUNCATE"}[h.random.IntN(4)] + `)`)
		change(h.random.IntN(3))
	case 1: // the last close deletes the -wal
		change(1)
		restore(nil)
		change(h.random.IntN(2))
	case 2: // an old backup returns
		if h.saved != nil {
			restore(h.saved)
		}
		h.saved = h.backUp()
	case 3: // the -wal returns with the same salt, and grows past the last frame that was seen
		one()
		saved := h.backUp()
		one()
		h.catchUpAndCompare()
		restore(saved)
		for range 4 {
			one()
		}
	case 4: // the file changes under the same -wal
		h.exec(`PRAGMA wal_checkpoint(TRUNCATE)`)
		old := h.backUp()[""]
		h.commit(`UPDATE t SET b = 1 - b WHERE b IN (0, 1); PRAGMA wal_checkpoint(TRUNCATE)`)
		if now := h.backUp()[""]; len(now.data) == len(old.data) && bytes.Equal(now.data[28:40], old.data[28:40]) && h.journal == "wal" {
			h.commit(`PRAGMA user_version = 1`)
			h.catchUpAndCompare()
			restore(backup{"": {old.data, time.Now().Add(time.Millisecond)}, "-wal": h.backUp()["-wal"]})
		}
	case 5: // a transaction's pages reach the -wal before its commit
		if h.commit(`INSERT INTO other VALUES (1)`); h.journal == "wal" {
			h.counter++
			h.exec(fmt.Sprintf(`PRAGMA cache_size = 2; BEGIN; UPDATE t SET a = %d`, h.counter))
			h.runRound()
			h.commit(`COMMIT; PRAGMA cache_size = 2000`)
		}
	case 6: // rows move during a scan, and the pages that they have left get their old bytes back
		h.commit(h.rebuild(layouts[1]) + `;` + h.insert(0, 250))
		h.catchUpAndCompare()
		saved := h.backUp()
		h.open()
		reads := 2 + h.random.IntN(3)
		h.afterRead = func() {
			if reads--; reads == 0 {
				h.commit(`REPLACE INTO t (id, a, b) SELECT id, 'moved', b FROM t WHERE CAST(id AS INTEGER) % 9 = 0`)
			}
		}
		h.runRound()
		restore(saved)
	case 7: // the rows change, and their pages do not
		h.commit(`BEGIN;` + alter("RENAME a TO x", "RENAME b TO a", "RENAME x TO b") + `COMMIT`)
		h.catchUpAndCompare()
		h.commit(`BEGIN;` + alter("RENAME a TO x", "RENAME b TO a", "RENAME x TO b") + `COMMIT`)
	case 8: // only overflow pages change, and without a rowid some belong to interior pages
		h.commit(h.rebuild(layouts[[]int{0, 2, 5}[h.random.IntN(3)]]))
		h.commit(fmt.Sprintf(`UPDATE t SET b = hex(zeroblob(1500)) WHERE CAST(id AS INTEGER) %% 13 = %d`, h.random.IntN(13)))
		h.catchUpAndCompare()
		h.commit(h.overwrite())
	case 9: // whole leaves are freed, and their neighbours may stay as they are
		h.commit(`REPLACE INTO t (id, a, b) SELECT value, 0, printf('%.*c', page_size * 6 / 10 / length(CAST('x' AS BLOB)), 'x') FROM json_each('[996, 997, 998, 999]'), pragma_page_size`)
		for id := 999; id >= 996; id-- {
			h.catchUpAndCompare()
			h.commit(fmt.Sprint(`DELETE FROM t WHERE id = `, id))
		}
	}
}
