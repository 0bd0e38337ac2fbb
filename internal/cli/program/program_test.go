package program

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"outlog/examples/orders"
	"outlog/internal/base/laststart"
	"outlog/internal/run/intake"
	"outlog/internal/service"
	"outlog/node"
	"outlog/store"
)

// TestDetect: only a log that the shop has run last gets the shop's code.
func TestDetect(t *testing.T) {
	shop := &service.Plugin{Title: "the shop", Migrations: orders.Migrations(), Consumers: orders.Consumers, Checks: orders.Checks}
	shopTables := []store.Migrations{shop.Migrations}
	ownTables := func(table string) store.Migrations {
		return store.Migrations{Table: table, FS: fstest.MapFS{"00001_a.sql": {Data: []byte("-- +goose Up\nCREATE TABLE sales (id);")}}}
	}
	const byShop, byUser = true, false

	for name, c := range map[string]struct {
		migrations                    []store.Migrations
		runs                          []bool
		isRun, isExample              bool
		hasShopTables, getsShopChecks bool
	}{
		"unused": {},
		"run":    {migrations: []store.Migrations{intake.Migrations}, isRun: true},
		"shop":   {migrations: shopTables, runs: []bool{byUser, byShop}, isExample: true, hasShopTables: true, getsShopChecks: true},

		"shop of an earlier version": {migrations: shopTables, hasShopTables: true, getsShopChecks: true},
		"taken over by a copy":       {migrations: shopTables, runs: []bool{byShop, byUser}, hasShopTables: true, getsShopChecks: true},
		"copy with another table":    {migrations: append(shopTables, ownTables("app_migrations")), hasShopTables: true},
		"same table of migrations":   {migrations: []store.Migrations{ownTables(shop.Migrations.Table)}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for _, isShop := range c.runs {
				opts := node.Options{Dir: dir, NoBroker: true, Migrations: c.migrations}
				if isShop {
					opts.Engine.Program = laststart.Example
				}
				n, err := node.Open(t.Context(), opts)
				require.NoError(t, err)
				require.NoError(t, n.Start(t.Context()))
				require.NoError(t, n.Close())
			}
			db, err := store.Open(t.Context(), store.Options{Path: node.DatabasePath(dir), Migrations: c.migrations})
			require.NoError(t, err)
			defer db.Close()

			p, err := Detect(t.Context(), db.Engine(), shop)
			require.NoError(t, err)

			consumerName := shop.Consumers()[0].Name
			_, hasHandlers := p.Consumer(consumerName)
			require.Equal(t, c.isExample, hasHandlers)
			require.Equal(t, c.getsShopChecks, len(p.BusinessChecks) > 0)
			require.Equal(t, c.hasShopTables, p.HasExampleTables())
			require.Equal(t, c.hasShopTables, p.CheckUsableByRun("data") != nil)

			finished, start, idle := "applied", "outlog serve", "if no program has it"
			if c.isRun {
				finished, start, idle = "delivered", "outlog run", "start `outlog run`"
			} else if c.isExample {
				idle = "belongs to the shop"
			}
			require.Equal(t, finished, p.Words.Finished)
			require.Contains(t, p.IdleAdvice(consumerName), idle)
			advice, err := p.StartAdvice(t.Context(), db.Engine())
			require.NoError(t, err)
			require.Contains(t, advice, start)
		})
	}
}
