package platform

import "golang.org/x/sys/unix"

// FileSystemOf returns the file system that path is on, or the zero value if path does not exist.
func FileSystemOf(path string) FileSystem {
	var st unix.Statfs_t
	if unix.Statfs(path, &st) != nil {
		return FileSystem{}
	}
	return FileSystem{
		Name:     unix.ByteSliceToString(st.Fstypename[:]),
		Network:  st.Flags&unix.MNT_LOCAL == 0,
		ReadOnly: st.Flags&unix.MNT_RDONLY != 0,
	}
}
