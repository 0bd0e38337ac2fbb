package platform

import (
	"fmt"
	"path/filepath"
	"strings"

	"golang.org/x/sys/windows"
)

// SpaceOf returns the free and total space of the file system that path is on.
func SpaceOf(path string) (Space, error) {
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return Space{}, err
	}

	var free, total uint64
	if err := windows.GetDiskFreeSpaceEx(name, &free, &total, nil); err != nil {
		return Space{}, fmt.Errorf("free space of %s: %w", path, err)
	}
	return Space{Free: int64(free), Total: int64(total)}, nil
}

// IsSameVolume reports whether two existing paths are known to be on the same file system.
func IsSameVolume(a, b string) bool {
	return strings.EqualFold(filepath.VolumeName(Resolve(Absolute(a))), filepath.VolumeName(Resolve(Absolute(b))))
}
