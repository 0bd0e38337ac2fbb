package outlogtest_test

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

// TestEachTestGetsItsOwnMigrations, and their warnings, although they run only once in a process.
func TestEachTestGetsItsOwnMigrations(t *testing.T) {
	files := fstest.MapFS{
		"orders/00001_a.sql":  {Data: []byte("-- +goose Up\nCREATE TABLE orders (id TEXT);")},
		"billing/00001_a.sql": {Data: []byte("-- +goose Up\nCREATE TABLE billing (id TEXT);")},
		"billing/00002-b.sql": {},
	}
	for _, dir := range []string{"orders", "billing", "billing"} {
		var log testkit.Lines
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true, Logger: log.Logger(), Migrations: []store.Migrations{{Table: "m", FS: files, Dir: dir}}}))
		require.NoError(t, n.Store().Reader().QueryRow(`SELECT count(*) FROM `+dir).Scan(new(int)))
		require.Equal(t, dir == "billing", log.With("00002-b.sql") > 0)
	}
}
