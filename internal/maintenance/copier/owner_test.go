//go:build unix

package copier

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/maintenance/replica"
)

func requireTaken(t *testing.T, err error) {
	t.Helper()
	require.ErrorIs(t, err, replica.ErrTaken)
	require.ErrorContains(t, err, "run `outlog restore ADDRESS`")
	require.ErrorContains(t, err, "--keep-local")
}

func TestOneMachineHasTheReplica(t *testing.T) {
	t.Parallel()
	newOwner := func(t *testing.T) *machine {
		m := newMachine(t).start()
		m.confirm()
		return m
	}

	t.Run("a restore stops the owner, even right after a check", func(t *testing.T) {
		old := newOwner(t)

		old.restoreElsewhere()

		requireTaken(t, old.upload())
	})

	t.Run("the loss is remembered without the bucket", func(t *testing.T) {
		old := newOwner(t)
		old.restoreElsewhere()
		requireTaken(t, old.upload())
		old.stop()

		old.cutOff()

		requireTaken(t, old.tryStart())
	})

	t.Run("a start without the bucket confirms nothing until it can tell", func(t *testing.T) {
		old := newOwner(t)
		old.stop()
		old.restoreElsewhere()
		repair := old.cutOff()

		require.Error(t, old.start().upload())

		repair()
		requireTaken(t, old.upload())
	})

	t.Run("a new log is refused", func(t *testing.T) {
		owner, other := newOwner(t), newMachine(t)
		other.setup.Address = owner.setup.Address

		requireTaken(t, other.tryStart())
		owner.confirm()
	})

	t.Run("a replica that was never complete is refused, until an operator takes it", func(t *testing.T) {
		first, other := newMachine(t), newMachine(t)
		other.setup.Address = first.setup.Address
		first.claim()

		require.ErrorIs(t, findError(t, other), replica.ErrUnfinished)
		for range 2 {
			require.ErrorIs(t, other.tryStart(), replica.ErrUnfinished)
		}

		other.claim()
		other.start().confirm()
	})

	t.Run("a copy is refused while its original exists", func(t *testing.T) {
		original := newOwner(t)
		copied := original.copyDisk()
		copied.setup.Original = original.log()

		require.ErrorIs(t, copied.tryStart(), replica.ErrTaken)
		require.NoError(t, original.upload())

		copied.setup.Original = ""
		copied.start().confirm()
		require.EqualValues(t, 1, copied.generation(), "a moved service continues its replica")
	})

	t.Run("unless an operator gives it the replica, or another address", func(t *testing.T) {
		original := newOwner(t)
		granted, staging := original.copyDisk(), original.copyDisk()
		granted.claim()
		staging.setup.Address.Path += " for staging"
		require.NoError(t, os.Mkdir(staging.setup.Address.Path, 0o700))

		for _, m := range []*machine{granted, staging, granted, staging} {
			m.setup.Original = original.log()
			m.start().confirm()
			m.stop()
		}
	})

	t.Run("an upload of several copies is not mistaken for those of another disk", func(t *testing.T) {
		original := newOwner(t)
		older := original.copyDisk().start()
		for _, m := range []*machine{original, older} {
			m.copyApp(1)
			m.copyApp(1)
			m.copyApp(1)
		}
		require.NoError(t, original.upload())

		requireTaken(t, older.upload())
		original.confirm()
	})

	t.Run("a new log in place of the owner's is refused", func(t *testing.T) {
		m := newOwner(t)
		m.stop()

		m.setup.IsNewLog = true

		requireTaken(t, m.tryStart())
	})

	t.Run("a current copy of the disk stops the original", func(t *testing.T) {
		original := newOwner(t)

		original.copyDisk().start().confirm()

		requireTaken(t, original.upload())
	})

	t.Run("an old copy of the disk does not", func(t *testing.T) {
		original := newOwner(t)
		older := original.copyDisk()
		original.confirm()

		requireTaken(t, older.tryStart())
		original.confirm()
		original.requireRestorable()
	})

	t.Run("nor does one whose own copies have passed the replica's", func(t *testing.T) {
		original := newOwner(t)
		older := original.copyDisk()
		original.confirm()
		repair := older.cutOff()
		older.start()
		for range 3 {
			execIn(t, older.app(), manyRows, 1)
			_, err := older.copier.Copy(t.Context(), older.app())
			require.NoError(t, err)
		}
		repair()

		requireTaken(t, older.upload())
		original.confirm()
		original.requireRestorable()
	})

	t.Run("a machine takes the replica back with its own files", func(t *testing.T) {
		old := newOwner(t)
		wrong := old.restoreElsewhere().start()
		wrong.confirm()
		old.stop()

		old.claim()
		old.start().confirm()

		old.requireRestorable()
		requireTaken(t, wrong.upload())
	})

	t.Run("a restore that never starts leaves the last complete generation", func(t *testing.T) {
		old := newOwner(t)

		old.restoreElsewhere()
		successor := old.restoreElsewhere()

		require.Equal(t, pagesOf(t, old.app()), pagesOf(t, successor.app()))
	})

	t.Run("a replica without claims confirms nothing", func(t *testing.T) {
		m := newOwner(t)
		removeAll(t, m.inBucket("*"))

		require.ErrorIs(t, m.upload(), errGone)
		m.stop()
		require.ErrorIs(t, m.start().upload(), errGone)
	})
}

func TestJudge(t *testing.T) {
	own, rival := claim{Number: 5, ID: 1}, claim{Number: 5, ID: 2}
	unwritten := claim{Number: 6, ID: 3}
	s := state{Claims: []claim{own, unwritten}, Written: own.Number}
	cases := []struct {
		name   string
		claims []claim
		want   error
	}{
		{name: "its own is the highest", claims: []claim{{Number: 4}, own}},
		{name: "a write that seemed to fail has arrived", claims: []claim{own, unwritten}},
		{name: "a tie", claims: []claim{rival, own}, want: replica.ErrTaken},
		{name: "a higher one", claims: []claim{own, {Number: 6, ID: 4}}, want: replica.ErrTaken},
		{name: "only an older one", claims: []claim{{Number: 4}}, want: errGone},
		{name: "none", want: errGone},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { require.ErrorIs(t, s.judge(c.claims), c.want) })
	}
}

func TestUnmountedDiskIsNoEmptyReplica(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	folder := m.setup.Address.Path
	require.NoError(t, os.Remove(folder))

	require.ErrorContains(t, m.tryStart(), "mount its disk")
	require.ErrorContains(t, findError(t, m), "mount its disk")
	_, err := Connect(m.setup.Address).Claim(t.Context(), replica.Purpose{Log: m.log()})
	require.ErrorContains(t, err, "mount its disk")

	require.NoError(t, os.Mkdir(folder, 0o700))
	m.start().confirm()
	m.stop()
	require.NoError(t, os.Rename(folder, folder+".away"))
	require.ErrorContains(t, m.start().upload(), "mount its disk", "for a log that has used it, this is an outage")

	require.NoError(t, os.Rename(folder+".away", folder))
	m.confirm()
	m.requireRestorable()
}
