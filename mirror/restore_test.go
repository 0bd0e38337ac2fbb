package mirror_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/logrow"
	"outlog/mirror"
	"outlog/store"
)

func TestRestoredBackupOnARebuiltStream(t *testing.T) {
	cases := []struct {
		name               string
		mirrored, backedUp int
		want               error
	}{
		{name: "older than the mirror", mirrored: 4, backedUp: 3, want: mirror.ErrDiverged},
		{name: "as old as the mirror", mirrored: 4, backedUp: 4},
		{name: "newer than the mirror", mirrored: 3, backedUp: 4},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			withFixture(t, store.Options{}, func(t *testing.T, f *mirrorFixture) {
				history := f.events(1, 4)
				f.stream.publish(history[:c.mirrored]...)
				require.NoError(t, f.run(mirror.Options{}))

				next := int64(c.backedUp + logrow.BackupPositionGap + 1)
				f.stream.rebuild(0, slices.Concat(history[:c.backedUp], f.events(next, 1))...)

				require.ErrorIs(t, f.run(mirror.Options{}), c.want)
				require.Equal(t, c.want == nil, slices.Contains(f.storedPositions(), next))
			})
		})
	}
}

func TestOldReminderIsNotMistakenForABackup(t *testing.T) {
	withFixture(t, store.Options{}, func(t *testing.T, f *mirrorFixture) {
		const head = 2 * logrow.BackupPositionGap
		history := f.events(head, 1)
		f.stream.publish(history...)
		require.NoError(t, f.run(mirror.Options{}))

		f.stream.rebuild(0, history[0], f.reminder(1, "a", 1, 0), f.event(head+2, "b", 1))

		require.NoError(t, f.run(mirror.Options{}))
		require.Contains(t, f.storedPositions(), int64(head+2))
	})
}
