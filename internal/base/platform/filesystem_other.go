//go:build (!linux && !darwin) || asmacos

package platform

import (
	"path/filepath"
	"strings"
)

// FileSystemOf recognizes Windows network shares by their UNC paths. For any other path it returns
// the zero value.
func FileSystemOf(path string) FileSystem {
	volume := filepath.VolumeName(path)
	isDevicePath := strings.HasPrefix(volume, `\\?\`) || strings.HasPrefix(volume, `\\.\`)
	if strings.HasPrefix(volume, `\\`) && !isDevicePath {
		return FileSystem{Name: "the share " + volume, Network: true}
	}
	return FileSystem{}
}
