package delivery

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

func TestCountCache(t *testing.T) {
	path := filepath.Join(t.TempDir(), "outlog.db")
	open := func() *store.DB {
		db, err := store.Open(t.Context(), store.Options{Path: path, Synchronous: "NORMAL"})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, db.Close()) })
		return db
	}
	service, command := open(), open()

	counts := func(t *testing.T, cache *CountCache) (hasCounted bool) {
		require.NoError(t, cache.View(t.Context(), service.Engine(), func(q store.Querier) error {
			_, err := cached(q, cacheKey{}, func() (int, error) {
				hasCounted = true
				return 0, nil
			})
			return err
		}))
		return hasCounted
	}

	cases := []struct {
		name      string
		writer    *store.DB
		wantCount bool
	}{
		{name: "does not count an unchanged log"},
		{name: "counts after a commit of the service", writer: service, wantCount: true},
		{name: "counts after a commit of a command", writer: command, wantCount: true},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			var cache CountCache
			require.True(t, counts(t, &cache))

			if c.writer != nil {
				require.NoError(t, c.writer.Update(t.Context(), func(tx *store.Tx) error {
					_, err := tx.ExecContext(t.Context(), `UPDATE outlog_relay SET token = token + 1`)
					return err
				}))
			}

			require.Equal(t, c.wantCount, counts(t, &cache))
		})
	}

	t.Run("shares counts between connections until a commit", func(t *testing.T) {
		var cache CountCache
		countsOnSecondConnection := func() bool {
			first, err := service.Engine().Reader().Conn(t.Context())
			require.NoError(t, err)
			defer first.Close()
			return counts(t, &cache)
		}
		require.True(t, counts(t, &cache))
		require.True(t, countsOnSecondConnection())

		require.False(t, counts(t, &cache))
		require.False(t, countsOnSecondConnection())

		require.NoError(t, command.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `UPDATE outlog_relay SET token = token + 1`)
			return err
		}))
		require.True(t, countsOnSecondConnection())
	})
}
