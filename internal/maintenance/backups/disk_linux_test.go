package backups_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestUnmountedDisk(t *testing.T) {
	f := newFixture(t)
	testkit.MountTmpfs(t, f.opts.Dir, "size=16m")
	f.backUpTomorrow()
	require.NoError(t, syscall.Unmount(f.opts.Dir, 0))

	require.ErrorContains(t, f.step(), "no disk is mounted at "+f.opts.Dir)
	require.ErrorContains(t, f.step(), "no disk is mounted", "the failure does not erase the record")
	require.Empty(t, f.list())

	testkit.MountTmpfs(t, f.opts.Dir, "size=16m")
	require.NoError(t, f.step())
	require.NoError(t, syscall.Mount("tmpfs", f.opts.Dir, "tmpfs", 0, "")) // Each MountTmpfs unmounts once.
}

func TestBackupLeavesFreeSpace(t *testing.T) {
	const mib = 1 << 20
	cases := []struct {
		name             string
		isSameDisk       bool
		freeMiB, maxDisk int64
		fits             bool
	}{
		{name: "on another disk with space", freeMiB: 6, fits: true},
		{name: "on another disk at which health would warn", freeMiB: 4},
		{name: "on the log's disk with space", isSameDisk: true, freeMiB: 6, fits: true},
		{name: "on the log's disk with a budget", isSameDisk: true, freeMiB: 30, maxDisk: 64 * mib, fits: true},
		{name: "on the log's disk at which health would warn", isSameDisk: true, freeMiB: 4},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			disk, dataDir := testkit.RealTempDir(t), testkit.RealTempDir(t)
			testkit.MountTmpfs(t, disk, "size=32m")
			if c.isSameDisk {
				dataDir = disk
			}
			f := newFixtureIn(t, dataDir)
			f.opts.Dir, f.opts.MaxDisk = disk, c.maxDisk
			require.NoError(t, os.WriteFile(filepath.Join(disk, "other"), make([]byte, (32-c.freeMiB)*mib), 0o600))

			err := f.step()

			if c.fits {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, "but a backup needs")
			}
			f.appendEvent()
		})
	}
}
