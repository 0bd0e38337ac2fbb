package outbox_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

func TestReadAcrossPrunedEvents(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	f.appendOrders(t, 8)
	f.exec(t, `UPDATE outlog_meta SET pruned_through = 6; DELETE FROM outbox WHERE position IN (1, 2, 4, 6)`)
	defer f.exec(t, `DELETE FROM outbox WHERE position <= 6`) // Nothing explains to the checks why they are kept.

	t.Run("the pages from 0 have all that is stored", func(t *testing.T) {
		var positions []int64
		for after := int64(0); after < 8; after = positions[len(positions)-1] {
			page, err := f.log.Read(t.Context(), after, outbox.Page{Rows: 1})
			require.NoError(t, err)
			positions = append(positions, page[0].Position)
		}
		require.Equal(t, []int64{3, 5, 7, 8}, positions)
	})

	for name, tc := range map[string]struct {
		after   int64
		page    outbox.Page
		wantErr error
	}{
		"an overtaken position is refused":     {after: 1, page: outbox.Page{Rows: 1}, wantErr: outbox.ErrPruned},
		"also if a kept event follows it":      {after: 2, wantErr: outbox.ErrPruned},
		"a kept event can be read alone":       {after: 2, page: outbox.Page{Through: 3}},
		"or as a full page":                    {after: 4, page: outbox.Page{Rows: 1}},
		"the last pruned position misses none": {after: 6},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := f.log.Read(t.Context(), tc.after, tc.page)
			require.ErrorIs(t, err, tc.wantErr)
		})
	}
}

func TestCallbackReadsItsOwnEvents(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})

	require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
		appended, err := f.log.Append(t.Context(), tx, orderPlaced("1"))
		require.NoError(t, err)

		require.Len(t, f.orderHistory(t, "1"), 1)
		require.Equal(t, appended[0].Position, f.get(t, appended[0].ID).Position)
		return nil
	}))
}
