//go:build (!linux && !darwin) || asmacos

package platform

import (
	"path/filepath"
	"strings"
)

// FileSystemOf recognizes Windows network shares by their UNC paths. For any other path it returns
// the zero value.
func FileSystemOf(path string) FileSystem {
	if v := filepath.VolumeName(path); strings.HasPrefix(v, `\\`) && !strings.HasPrefix(v, `\\?\`) && !strings.HasPrefix(v, `\\.\`) {
		return FileSystem{Name: "the share " + v, Network: true}
	}
	return FileSystem{}
}
