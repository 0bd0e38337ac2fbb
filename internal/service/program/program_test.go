package program

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/examples/orders"
	"outlog/internal/service"
	"outlog/internal/source/intake"
	"outlog/node"
	"outlog/store"
)

// TestDetect: a log's migrations decide its words and advice, and only the shop's log gets the shop's code.
func TestDetect(t *testing.T) {
	shop := &service.Plugin{Title: "the shop", Migrations: orders.Migrations(), Consumers: orders.Consumers, Checks: orders.Checks}
	for name, c := range map[string]struct {
		migrations            []store.Migrations
		finished, start, idle string
		builtIn               bool
	}{
		"unused": {nil, "applied", "outlog serve", "if no program has it", false},
		"run":    {[]store.Migrations{intake.Migrations}, "delivered", "outlog run", "start `outlog run`", false},
		"shop":   {[]store.Migrations{shop.Migrations}, "applied", "outlog serve", "belongs to the shop", true},
	} {
		t.Run(name, func(t *testing.T) {
			db, err := store.Open(t.Context(), store.Options{Path: node.DatabasePath(t.TempDir()), Migrations: c.migrations})
			require.NoError(t, err)
			defer db.Close()
			p, err := Detect(t.Context(), db, []*service.Plugin{shop})
			require.NoError(t, err)
			require.Equal(t, c.finished, p.Words.Finished)
			require.Equal(t, name != "unused", len(p.Checks) > 0)
			require.Equal(t, c.builtIn, p.CheckUsableByRun("data") != nil)
			require.Contains(t, p.IdleAdvice(shop.Consumers()[0].Name), c.idle)
			start, err := p.StartAdvice(t.Context(), db)
			require.NoError(t, err)
			require.Contains(t, start, c.start)
		})
	}
}
