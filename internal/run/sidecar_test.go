package run

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/damage"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// Only the intake's check notices a lost event. Without it, the node would dismiss the suspicion.
func TestNodeConfirmsThatARowHasLostItsEvent(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	a := newApp(t)
	config := a.config("remove_rows: false\ndeliver: { crm: { webhook: " + newReceiver(t).url + " } }\n")
	for _, order := range []string{"1", "2", "3"} {
		a.emit(order, "Placed", "{}")
	}
	once(t, config)

	f := &damageFixture{t: t, dir: a.dir}
	require.NoError(t, f.operate(func(ctx context.Context, db *store.DB) error {
		return db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `DROP TRIGGER outbox_no_delete; DELETE FROM outbox WHERE position = 2`)
			return err
		})
	}))
	damage.MarkIfDamaged(f.database(), damage.Errorf("a read has failed"))

	launch(t, config)
	var marker *damage.Marker
	require.Eventually(t, func() bool {
		marker = damage.ReadMarker(f.database())
		return marker == nil || marker.Confirmed
	}, testkit.Limit, 50*time.Millisecond)

	require.NotNil(t, marker, "the suspicion was dismissed")
	require.Contains(t, marker.Reason, "has lost the event of row 2")
}
