package appfile_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
)

// guest returns the rig as a virtual machine sees it: through a shared folder that passes on no locks.
func (r *rig) guest() *rig {
	testkit.NeedsRoot(r.t)
	testkit.NeedsPrograms(r.t, "bindfs", "umount")
	g := *r
	folder := r.t.TempDir()
	if out, err := exec.CommandContext(r.t.Context(), "bindfs", filepath.Dir(r.path), folder).CombinedOutput(); err != nil {
		r.t.Skipf("bindfs cannot mount here: %s", out)
	}
	r.t.Cleanup(func() { require.NoError(r.t, exec.Command("umount", "--lazy", folder).Run()) })
	g.path = filepath.Join(folder, "app.db")
	return &g
}

// TestApplicationInAVirtualMachine: its rows are read, and none of its files is written or
// deleted, not even right after a program on the host has held the locks.
func TestApplicationInAVirtualMachine(t *testing.T) {
	t.Parallel()
	for _, migrated := range []bool{false, true} {
		r := newRig(t)
		r.disconnect()
		f, app := r.file(appfile.Options{}), r.guest().start("")
		if migrated {
			host := r.start("")
			host.exec(`CREATE TABLE orders (n)`)
			_, err := f.Follow(t.Context(), 1)
			require.NoError(t, err)
			host.kill()
			require.NoError(t, f.Close())
			require.NoFileExists(t, r.path+"-wal", "the host's program was proof")
		}
		for i := range 5 {
			app.exec(insertOf("1"))
			files := func() (all [][]byte) {
				for _, suffix := range []string{"", "-wal", "-shm"} {
					content, err := os.ReadFile(r.path + suffix)
					require.NoError(t, err)
					all = append(all, content)
				}
				return all
			}
			before := files()
			b, err := f.Follow(t.Context(), 1)
			require.NoError(t, err)
			require.Len(t, b.Rows, i+1)
			_, _, err = f.Remove(t.Context(), []intake.RowRef{b.Rows[0].Ref()})
			require.ErrorIs(t, err, intake.ErrLocksNotShared)
			_, err = f.Follow(t.Context(), 1)
			require.NoError(t, err)
			require.Equal(t, before, files())
		}
		require.NoError(t, f.Close())
		app.kill()
		require.Equal(t, "[(5,)]", r.start("").exec(`SELECT count(*) FROM outbox`))
	}
}

// TestRequestsInAVirtualMachine: an application there that closes the file after each request
// looks like a local one whose lock was missed, so its rows stay.
func TestRequestsInAVirtualMachine(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	r := newRig(t)
	r.disconnect()
	guest, in := r.guest(), r.intake(intake.Options{})
	r.run(in)
	guest.requests(150)
	r.eventually(func() bool {
		s := in.Status()
		return s.Imported == 150 && s.BlockedRemoval != nil && s.BlockedRemoval.Rows == 149
	}, "the rows are reported")
	require.Zero(t, in.Status().Removed)
	require.Equal(t, "[(150,)]", r.start("").exec(`SELECT count(*) FROM outbox`))
}

// requests runs an application that opens the file for each of n commits.
func (r *rig) requests(n int) {
	testkit.NeedsPrograms(r.t, "python3")
	out, err := exec.CommandContext(r.t.Context(), "python3", "-c", `
import sqlite3, sys, time
for n in range(int(sys.argv[2])):
    c = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
    c.execute(sys.argv[3])
    c.close()
    time.sleep(n % 4 * .005)
`, r.path, strconv.Itoa(n), insertOf("1")).CombinedOutput()
	require.NoError(r.t, err, "%s", out)
}

// TestRequestsOnThisMachine: next to an application that opens the file for each request, finished
// rows are deleted and the -wal is tidied.
func TestRequestsOnThisMachine(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.disconnect()
	in := r.intake(intake.Options{})
	require.NoError(t, in.Begin(t.Context()))
	r.run(in)
	r.requests(150)
	r.eventually(func() bool { return in.Status().Removed == 149 && !exists(r.path+"-wal") }, "the rows and the -wal are gone")
	require.Nil(t, in.Status().BlockedRemoval)
}

// TestLockProofSurvivesAMissedLockBriefly: a change whose lock outlog has missed counts only shortly after one that it saw.
func TestLockProofSurvivesAMissedLockBriefly(t *testing.T) {
	t.Parallel()
	r := newRig(t, ddl, insertOf("1"), insertOf("2"))
	f := r.file(appfile.Options{})
	defer f.Close()
	r.disconnect()
	b, err := f.Follow(t.Context(), 1)
	require.NoError(t, err)
	app := r.start("")
	missed := func(after time.Duration, row int) error {
		r.connect()
		r.exec(`SELECT count(*) FROM outbox`)
		f.Changed()
		r.disconnect()
		time.Sleep(after)
		r.connect()
		r.order(1, `{}`)
		r.disconnect()
		f.Changed()
		_, _, err := f.Remove(t.Context(), []intake.RowRef{b.Rows[row].Ref()})
		return err
	}
	began := time.Now()
	err = missed(30*time.Millisecond, 0)
	if err != nil && time.Since(began) >= appfile.LongProofWindow {
		t.Skip("the machine is too busy to commit while the lock proof holds")
	}
	require.NoError(t, err)
	require.ErrorContains(t, missed(2100*time.Millisecond, 1), "has not seen")
	require.Equal(t, "[(3,)]", app.exec(`SELECT count(*) FROM outbox`))
}
