//go:build (!linux && !darwin) || asmacos

package platform

import (
	"path/filepath"
	"strings"
)

// FileSystemOf knows shares by their names, as Windows writes them, and nothing else.
func FileSystemOf(path string) FileSystem {
	if v := filepath.VolumeName(path); strings.HasPrefix(v, `\\`) && !strings.HasPrefix(v, `\\?\`) && !strings.HasPrefix(v, `\\.\`) {
		return FileSystem{Name: "the share " + v, Network: true}
	}
	return FileSystem{}
}
