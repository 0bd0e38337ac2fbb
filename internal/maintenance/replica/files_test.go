//go:build unix

package replica

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

func TestParseAddress(t *testing.T) {
	for text, want := range map[string]string{
		"s3://bucket": "s3://bucket/",
		"s3://bucket/shop/?sseCustomerKey=hunter2": "s3://bucket/shop",
		"file:///mnt/my%20disk//shop/":             "file:///mnt/my disk/shop",
	} {
		address, err := ParseAddress(text)
		require.NoError(t, err, text)
		require.Equal(t, want, address.String())
	}

	for _, text := range []string{
		"/mnt/hunter2", "file://mnt/hunter2", "file:///", "file:hunter2", "s3:///hunter2", "gs://hunter2/shop",
		"s3://me:hunter2@bucket/shop", "s3://me:hunter2/@bucket", "s3://bucket/shop?key=hunter2%",
	} {
		_, err := ParseAddress(text)
		require.Error(t, err, text)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestCheckFiles(t *testing.T) {
	dir := t.TempDir()
	path := func(name string) string { return filepath.Join(dir, name) }
	for name, mode := range map[string]string{"wal.db": "wal", "rollback.db": "delete", "twice.db": "wal"} {
		db, err := sql.Open("sqlite", path(name))
		require.NoError(t, err)
		_, err = db.Exec(`PRAGMA journal_mode = ` + mode + `; CREATE TABLE orders (id)`)
		require.NoError(t, err)
		require.NoError(t, db.Close())
	}
	require.NoError(t, os.Mkdir(platform.LitestreamFolder(path("twice.db")), 0o700))
	check := func(files ...string) error { return CheckFiles(path("outlog.db"), files) }

	require.NoError(t, check(path("wal.db"), path("missing.db")))
	require.ErrorContains(t, check(path("a/app.db"), path("b/App.db")), "would both be named app.db")
	require.ErrorContains(t, check(path("log")), "would both be named log")
	require.ErrorContains(t, check(path("rollback.db")), "not in WAL mode")
	require.ErrorContains(t, check(path("twice.db")), "a Litestream process")
	require.ErrorContains(t, check(path("what?.db")), "characters")
}
