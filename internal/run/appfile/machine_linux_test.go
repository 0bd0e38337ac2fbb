package appfile_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// asGuest returns the fixture as a virtual machine sees it: through a shared folder that passes on no locks.
func (fixture *appFixture) asGuest() *appFixture {
	testkit.NeedsRoot(fixture.t)
	testkit.NeedsPrograms(fixture.t, "bindfs", "umount")
	g := *fixture
	folder := fixture.t.TempDir()
	if out, err := exec.CommandContext(fixture.t.Context(), "bindfs", filepath.Dir(fixture.path), folder).CombinedOutput(); err != nil {
		fixture.t.Skipf("bindfs cannot mount here: %s", out)
	}
	fixture.t.Cleanup(func() { require.NoError(fixture.t, exec.Command("umount", "--lazy", folder).Run()) })
	g.path = filepath.Join(folder, "app.db")
	return &g
}

// TestApplicationInAVirtualMachine checks that the application's rows are read, and that none of its
// files is written or deleted.
func TestApplicationInAVirtualMachine(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name           string
		migratedOnHost bool
	}{
		{name: "only the guest has opened the file"},
		{name: "a program on the host has just held the locks", migratedOnHost: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			fixture := newAppFixture(t)
			fixture.disconnect()
			file := fixture.newFile(appfile.Options{})
			guest := fixture.asGuest().startApplication("")
			if tc.migratedOnHost {
				host := fixture.startApplication("")
				host.exec(`CREATE TABLE orders (n)`)
				_, err := file.Follow(t.Context(), 1)
				require.NoError(t, err)
				host.kill()
				require.NoError(t, file.Close())
				require.NoFileExists(t, fixture.path+"-wal", "the host's program gave a lock proof")
			}

			const rows = 5
			for i := range rows {
				guest.exec(insertOf("1"))
				before := readDatabaseFiles(t, fixture.path)

				batch, err := file.Follow(t.Context(), 1)
				require.NoError(t, err)
				require.Len(t, batch.Rows, i+1)

				_, _, err = file.Remove(t.Context(), []intake.RowRef{batch.Rows[0].Ref()})
				require.ErrorIs(t, err, intake.ErrLocksNotShared)

				_, err = file.Follow(t.Context(), 1)
				require.NoError(t, err)
				require.Equal(t, before, readDatabaseFiles(t, fixture.path))
			}

			require.NoError(t, file.Close())
			guest.kill()
			count := fixture.startApplication("").exec(`SELECT count(*) FROM outbox`)
			require.Equal(t, fmt.Sprintf("[(%d,)]", rows), count)
		})
	}
}

// readDatabaseFiles returns the contents of a database, its -wal and its -shm.
func readDatabaseFiles(t *testing.T, path string) (contents [][]byte) {
	t.Helper()
	for _, suffix := range []string{"", "-wal", "-shm"} {
		content, err := os.ReadFile(path + suffix)
		require.NoError(t, err)
		contents = append(contents, content)
	}
	return contents
}

// TestRequestsInAVirtualMachine: an application there that closes the file after each request
// looks like a local one whose lock was missed, so its rows stay.
func TestRequestsInAVirtualMachine(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	fixture := newAppFixture(t)
	fixture.disconnect()
	guest, in := fixture.asGuest(), fixture.intake(intake.Options{})
	fixture.run(in)
	guest.commitWithReopens(150)
	fixture.eventually(func() bool {
		s := in.Status()
		return s.Imported == 150 && s.BlockedRemoval != nil && s.BlockedRemoval.Rows == 149
	}, "the rows are reported")
	require.Zero(t, in.Status().Removed)
	require.Equal(t, "[(150,)]", fixture.startApplication("").exec(`SELECT count(*) FROM outbox`))
}

// commitWithReopens runs an application that opens the file for each of n commits.
func (fixture *appFixture) commitWithReopens(n int) {
	testkit.NeedsPrograms(fixture.t, "python3")
	out, err := exec.CommandContext(fixture.t.Context(), "python3", "-c", `
import sqlite3, sys, time
for n in range(int(sys.argv[2])):
    c = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
    c.execute(sys.argv[3])
    c.close()
    time.sleep(n % 4 * .005)
`, fixture.path, strconv.Itoa(n), insertOf("1")).CombinedOutput()
	require.NoError(fixture.t, err, "%s", out)
}

// TestRequestsOnThisMachine: next to an application that opens the file for each request, finished
// rows are deleted and the -wal is tidied.
func TestRequestsOnThisMachine(t *testing.T) {
	t.Parallel()
	fixture := newAppFixture(t)
	fixture.disconnect()
	in := fixture.intake(intake.Options{})
	require.NoError(t, in.Begin(t.Context()))
	fixture.run(in)
	isTidyAfter := func(requests int64) bool { return in.Status().Removed == requests-1 && !exists(fixture.path+"-wal") }
	isBlocked := func() bool { return in.Status().BlockedRemoval != nil }

	fixture.commitWithReopens(150)
	fixture.eventually(func() bool { return isTidyAfter(150) || isBlocked() }, "the rows are gone or reported")

	// On a busy machine, the last request can look like a backup that was copied over the file.
	// Then outlog must not write before further requests.
	if !isTidyAfter(150) {
		fixture.commitWithReopens(150)
		fixture.eventually(func() bool { return isTidyAfter(300) }, "the rows and the -wal are gone")
	}
	require.Nil(t, in.Status().BlockedRemoval)
}

// TestLockProofSurvivesAMissedLockBriefly: a change whose lock outlog has missed counts only shortly after one that it saw.
func TestLockProofSurvivesAMissedLockBriefly(t *testing.T) {
	t.Parallel()
	fixture := newAppFixture(t, ddl, insertOf("1"), insertOf("2"))
	f := fixture.newFile(appfile.Options{})
	defer f.Close()
	fixture.disconnect()
	b, err := f.Follow(t.Context(), 1)
	require.NoError(t, err)
	app := fixture.startApplication("")
	missed := func(after time.Duration, row int) error {
		fixture.connect()
		fixture.exec(`SELECT count(*) FROM outbox`)
		f.Changed()
		fixture.disconnect()
		time.Sleep(after)
		fixture.connect()
		fixture.insertEvent(1, `{}`)
		fixture.disconnect()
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
