package platform

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// ErrSpaceUnknown is returned by SpaceOf on systems that it does not support.
var ErrSpaceUnknown = errors.New("free space is not known on this system")

// Space is the capacity of a file system, in bytes.
type Space struct {
	Free  int64 // The space that is available to this user.
	Total int64
}

// DiskUsage returns the total size of the files below path, without opening them. A missing path,
// or a file that is deleted during the walk, counts as zero.
func DiskUsage(path string) (bytes int64, err error) {
	err = filepath.WalkDir(path, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return ignoreNotExist(err)
		}
		if entry.IsDir() {
			return nil
		}

		info, err := entry.Info()
		if err != nil {
			return ignoreNotExist(err)
		}
		bytes += info.Size()
		return nil
	})
	return bytes, err
}

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// TryWrite checks that a directory is writable, by writing and removing a file of 64 KiB.
func TryWrite(dir string) error {
	f, err := os.CreateTemp(dir, ".outlog-try-*")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, 64<<10))
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}
