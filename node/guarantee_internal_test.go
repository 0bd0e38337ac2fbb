package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

// TestGuarantee: the weakest of file system and settings counts.
func TestGuarantee(t *testing.T) {
	disks, memory := platform.FileSystem{Name: "ext4"}, platform.FileSystem{Name: "tmpfs", Memory: true}
	for _, c := range []struct {
		options Options
		on      platform.FileSystem
		want    string
		full    bool
	}{
		{Options{}, disks, "^what was committed survives power loss \\(synchronous full\\)$", true},
		{Options{Synchronous: "NORMAL"}, disks, "power loss may take the last of it", false},
		{Options{AllowNetworkFS: true}, disks, "survives power loss.*if the file system is reliable", false},
		{Options{}, memory, "survives a killed process; the directory is in memory \\(tmpfs\\), and power loss takes all of it", false},
	} {
		text, full := c.options.guaranteeOn(c.on)
		require.Regexp(t, c.want, text)
		require.Equal(t, c.full, full, text)
	}
}
