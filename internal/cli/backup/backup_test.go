package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

func TestCopyOnTheLogsDisk(t *testing.T) {
	const mib = 1 << 20
	const copyBytes = 100 * mib
	cases := []struct {
		name                    string
		free, walBytes, maxDisk int64
		wantError               string
	}{
		{name: "leaves more than the headroom", free: 165 * mib},
		{name: "leaves only the headroom", free: 164 * mib, wantError: "needs 100 MiB, and outlog stops importing when only 64.0 MiB are left"},
		{name: "takes the space for a checkpoint", free: 165 * mib, walBytes: 4 * mib, wantError: "only 68.0 MiB"},
		{name: "takes the reserve of max_disk", free: 200 * mib, maxDisk: 1600 * mib, wantError: "only 100 MiB"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			disk := platform.Space{Free: c.free, Total: 8000 * mib}
			use := platform.DiskUse{LeavesHeadroom: true, MaxBytes: c.maxDisk, UsedBytes: 1500 * mib}

			err := checkImportContinues(disk, use, c.walBytes, copyBytes)

			if c.wantError == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, c.wantError)
			}
		})
	}
}
