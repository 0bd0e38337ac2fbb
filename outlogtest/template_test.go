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

	for _, tc := range []struct {
		name, dir   string
		wantWarning bool
	}{
		{name: "one directory", dir: "orders"},
		{name: "another directory with a misnamed file", dir: "billing", wantWarning: true},
		{name: "that directory again", dir: "billing", wantWarning: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var log testkit.Lines
			migrations := []store.Migrations{{Table: "m", FS: files, Dir: tc.dir}}

			n := outlogtest.New(t, outlogtest.With(node.Options{
				NoBroker:   true,
				Logger:     log.Logger(),
				Migrations: migrations,
			}))

			require.NoError(t, n.Store().Reader().QueryRow(`SELECT count(*) FROM `+tc.dir).Scan(new(int)))
			require.Equal(t, tc.wantWarning, log.With("00002-b.sql") > 0)
		})
	}
}
