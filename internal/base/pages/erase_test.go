package pages

import (
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestErase removes deleted rows from tables and indexes of every kind, and damages nothing.
func TestErase(t *testing.T) {
	db, path := open(t, `PRAGMA auto_vacuum = 2; PRAGMA secure_delete = 1;
		CREATE TABLE a (k TEXT UNIQUE, v); CREATE TABLE b (k TEXT PRIMARY KEY, v) WITHOUT ROWID;
		WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)
		INSERT INTO a (rowid, k, v) SELECT i * 7919 % 3001, (i * 31 % 3001) || iif(i % 3, 'gone', 'kept'), printf('%.*c', iif(i % 50, i % 40, 2000), 'v') FROM n;
		INSERT INTO b SELECT * FROM a ORDER BY rowid; DELETE FROM a WHERE k GLOB '*gone'; DELETE FROM b WHERE k GLOB '*gone'`)
	const summary = `SELECT (SELECT group_concat(k || v) FROM a) || (SELECT group_concat(k || v) FROM b) || (SELECT * FROM pragma_integrity_check)`
	var before, after string
	require.NoError(t, db.QueryRow(summary).Scan(&before))
	data := readFile(t, path)
	require.True(t, bytes.Contains(data, []byte("gone")), "SQLite has left nothing to erase")
	file := ParseHeader(data[:512])
	for i := range file.PageCount {
		page := data[i*512:][:512]
		file.ZeroUnusedSpace(i+1, page)
		require.False(t, file.ZeroUnusedSpace(i+1, page), "page %d would be written again and again", i+1)
	}
	require.False(t, bytes.Contains(data, []byte("gone")))
	require.NoError(t, os.WriteFile(path, data, 0o600))
	db.SetMaxIdleConns(0) // drops the cached pages
	require.NoError(t, db.QueryRow(summary).Scan(&after))
	require.Equal(t, before, after)
}

// TestEraseSparesLookalikes: pointer maps and overflow pages may have the bytes of an empty leaf.
func TestEraseSparesLookalikes(t *testing.T) {
	erases := func(f Header, number uint32) bool {
		page := make([]byte, 1024)
		copy(page, []byte{13, 0, 0, 0, 0, 4, 0, 0, 'x'})
		f.PageSize, f.usableSize = 1024, 1024
		return f.ZeroUnusedSpace(number, page)
	}
	mapped := Header{PageCount: 2_000_000, hasPointerMaps: true}
	for number, isTree := range map[uint32]bool{2: false, 3: true, 206: true, 207: false, 1<<20 + 2: false, 1<<20 + 3: true} {
		require.Equal(t, isTree, erases(mapped, number), number)
	}
	require.True(t, erases(Header{PageCount: 1000}, 2))
	require.False(t, erases(Header{PageCount: 13 << 24}, 3), "it may begin with the number of the next page")
}
