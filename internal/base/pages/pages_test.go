package pages

import (
	"bytes"
	"database/sql"
	"database/sql/driver"
	"encoding/binary"
	"errors"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"
)

func open(t testing.TB, statements string) (db *sql.DB, path string) {
	path = filepath.Join(t.TempDir(), "app.db")
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	db.SetMaxOpenConns(1)
	_, err = db.Exec(`PRAGMA synchronous = off; PRAGMA page_size = 512;` + statements)
	require.NoError(t, err)
	return db, path
}

func readFile(t testing.TB, path string) []byte {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	return data
}

// TestPositionsSortLikeSQLite for keys of two columns with values of every type, in each direction.
func TestPositionsSortLikeSQLite(t *testing.T) {
	values := []any{"", "a", "A", "a ", "ab", "B", "_", "é", "\uffee", "𝄞", "ā", []byte{}, []byte{0}, []byte{0, 0}, []byte{0, 255}, []byte{1}, 0.5, -0.5, 1e300, math.Inf(-1), float64(1 << 63), float64(1 << 53)}
	for _, n := range []int64{0, 1, -1, 255, 256, 1<<53 - 1, 1<<53 + 1, 1<<53 + 3, -1<<53 - 1, math.MaxInt64, math.MaxInt64 - 1, math.MinInt64, math.MinInt64 + 1} {
		values = append(values, n)
	}
	random := rand.New(rand.NewPCG(1, 1))
	directions := map[bool]string{false: "ASC", true: "DESC"}
	for _, encoding := range []string{"UTF-8", "UTF-16le", "UTF-16be"} {
		for n := range 12 {
			collation := []string{"BINARY", "nocase", "RTRIM"}[n/4]
			order := Order{Collations: []string{collation, "BINARY"}, Descending: []bool{n&1 != 0, n&2 != 0}, Encoding: encoding}
			key := `a ` + directions[order.Descending[0]] + `, b ` + directions[order.Descending[1]]
			db, _ := open(t, `PRAGMA encoding = '`+encoding+`'; CREATE TABLE t (a COLLATE `+collation+`, b, PRIMARY KEY (`+key+`)) WITHOUT ROWID; BEGIN`)
			for range 400 {
				_, err := db.Exec(`REPLACE INTO t VALUES (?, ?)`, values[random.IntN(len(values))], values[random.IntN(len(values))])
				require.NoError(t, err)
			}
			rows, err := db.Query(`SELECT a, b FROM t`)
			require.NoError(t, err)
			for last := Start; rows.Next(); {
				var a, b any
				require.NoError(t, rows.Scan(&a, &b))
				at := order.BoundAt([]driver.Value{a, b}).Position
				require.True(t, last < at && at < End, "%v: %#v, %#v", order, a, b)
				last = at
			}
			require.NoError(t, errors.Join(rows.Err(), rows.Close()))
		}
	}
	last := Start
	for _, rowid := range []int64{math.MinInt64, -256, -1, 0, 1, 255, 256, 1 << 40, math.MaxInt64} {
		at := Order{}.BoundAt([]driver.Value{rowid}).Position
		require.True(t, last < at && at < End, rowid)
		last = at
	}
}

// memoryFile is a file in memory. It agrees with any page about its number of rows.
type memoryFile struct {
	data   []byte
	last   []byte // the page that was read last
	end    Position
	spans  int
	gapped bool // a span has not begun where the previous one ended
}

func (m *memoryFile) ReadPage(number uint32) ([]byte, error) {
	if m.last = nil; number > 0 && int64(number)*512 <= int64(len(m.data)) {
		m.last = m.data[(number-1)*512:][:512]
	}
	return m.last, nil
}

func (m *memoryFile) ReadRows(s Span) (count, size int, err error) {
	m.gapped, m.end, m.spans = m.gapped || s.After.Position != m.end || s.Through.Position <= m.end, s.Through.Position, m.spans+1
	if count = int(bigEndian.Uint16(m.last[3:])); m.last[0] == 10 && s.Through.Position != End {
		count++
	}
	return count, 0, nil
}

// FuzzTree damages a file. The walk must end, with an error or with spans that cover the whole table once.
func FuzzTree(f *testing.F) {
	files := map[bool][]byte{}
	for withoutRowid, suffix := range map[bool]string{false: "", true: "WITHOUT ROWID"} {
		_, path := open(f, `CREATE TABLE t (a, b, c, PRIMARY KEY (a, b)) `+suffix+`;
			WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 150) INSERT INTO t SELECT i / 2.0, 'k' || i, zeroblob(iif(i % 7, 10, 900)) FROM n; DELETE FROM t WHERE a % 9 = 0`)
		files[withoutRowid] = readFile(f, path)
		f.Add(withoutRowid, uint16(0), []byte{})
		f.Add(withoutRowid, uint16(512+8), []byte{0, 0, 0, 2})
		f.Add(withoutRowid, uint16(1000), bytes.Repeat([]byte{255}, 24))
		f.Add(withoutRowid, uint16(20), []byte{255})
	}
	f.Fuzz(func(t *testing.T, withoutRowid bool, offset uint16, damage []byte) {
		m, order := &memoryFile{data: bytes.Clone(files[withoutRowid])}, Order{}
		if copy(m.data[int(offset)%len(m.data):], damage); withoutRowid {
			order.Collations = []string{"BINARY", "BINARY"}
		}
		tree := NewTree(2, order)
		for err := error(nil); tree.HasWork(); {
			if tree, err = tree.ReadDirty(m, 30); err != nil {
				require.NotEmpty(t, damage, err)
				return
			}
		}
		require.True(t, !m.gapped && m.end == End)
		tree.MarkDirty(Changes{Incomplete: true})
		tree.Sweep(bytes.NewReader(m.data))
		require.False(t, tree.HasWork(), "no page has changed")
	})
}

// FuzzLog damages a write-ahead log and its index. Unless the headers of the frames are affected,
// the changes must have the page that a commit has written, or else be a gap.
func FuzzLog(f *testing.F) {
	db, path := open(f, `PRAGMA journal_mode = wal; CREATE TABLE t (a); CREATE TABLE u (a); INSERT INTO u VALUES (1)`)
	info, err := os.Stat(path)
	require.NoError(f, err)
	var before WALReader
	_, err = before.Read(path, info, readFile(f, path+"-shm")[:96])
	require.NoError(f, err)
	_, err = db.Exec(`INSERT INTO t VALUES (1)`)
	require.NoError(f, err)
	wal, index := readFile(f, path+"-wal"), readFile(f, path+"-shm")[:96]
	more := binary.NativeEndian.AppendUint32(nil, math.MaxUint32)
	f.Add(uint16(0), []byte{}, uint16(len(wal)), index)
	f.Add(uint16(8), []byte{255, 255, 255, 255}, uint16(len(wal)), index)
	f.Add(uint16(0), []byte{}, uint16(len(wal)-530), index)
	f.Add(uint16(0), []byte{}, uint16(len(wal)), bytes.Repeat(append(append(bytes.Clone(index[:16]), more...), index[20:48]...), 2))
	f.Fuzz(func(t *testing.T, offset uint16, damage []byte, size uint16, otherIndex []byte) {
		damaged, l := bytes.Clone(wal), before
		copy(damaged[int(offset)%len(wal):], damage)
		c, err := l.read(bytes.NewReader(damaged[:min(int(size), len(wal))]), info, otherIndex)
		require.NoError(t, err)
		if number := damaged[len(wal)-536:][:4]; bigEndian.Uint32(number) == 2 && bytes.Equal(otherIndex, index) {
			require.True(t, c.Incomplete || c.pages[2])
			require.True(t, len(damage) > 0 || int(size) < len(wal) || !c.Incomplete && len(c.pages) == 1)
		}
	})
}
