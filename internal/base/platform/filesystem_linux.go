//go:build !asmacos

package platform

import (
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// networkTypes are the file systems whose files are on another machine, and localFUSE
// those through FUSE whose files are not, by the names of proc(5).
var (
	networkTypes = map[string]bool{"nfs": true, "nfs4": true, "cifs": true, "smb3": true, "smbfs": true, "ceph": true, "afs": true, "coda": true, "9p": true}
	localFUSE    = map[string]bool{
		"fuse.fuse-overlayfs": true, "fuse.mergerfs": true, "fuse.unionfs": true, "fuse.unionfs-fuse": true,
		"fuse.bindfs": true, "fuse.encfs": true, "fuse.gocryptfs": true, "fuse.cryfs": true, "fuse.securefs": true,
		"fuse.ntfs-3g": true, "fuse.lxcfs": true, "fuse.zfs-fuse": true, "fuse.ext4": true, "fuse.ext2": true,
	}
)

// FileSystemOf returns the file system that path is on, the zero value if there is no
// such path. A file system through FUSE counts as another machine's unless it is known:
// most are, and SQLite's files are damaged there.
func FileSystemOf(path string) FileSystem {
	var st unix.Statfs_t
	if unix.Statfs(path, &st) != nil {
		return FileSystem{}
	}
	_, fsType := mountOf(Absolute(Resolve(path)))
	isUnknownFUSE := fsType == "fuse" || (strings.HasPrefix(fsType, "fuse.") && !localFUSE[fsType])
	return FileSystem{
		Name:     fsType,
		Network:  isUnknownFUSE || networkTypes[fsType],
		Unsure:   isUnknownFUSE,
		Memory:   fsType == "tmpfs" || fsType == "ramfs",
		ReadOnly: st.Flags&unix.ST_RDONLY != 0,
	}
}

// IsMount reports whether a file is mounted without its directory, as containers can do
// with a file of the host. The files beside it on the host are then missing here.
func IsMount(path string) bool {
	path = Absolute(Resolve(path))
	point, _ := mountOf(path)
	info, err := os.Stat(path)
	return err == nil && !info.IsDir() && point == path
}

// mountPathUnescaper undoes the escapes of /proc/self/mountinfo.
var mountPathUnescaper = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// mountOf returns the mount that an absolute path without links is on, and the
// type of its file system, as /proc/self/mountinfo has them; see proc(5).
func mountOf(path string) (mountPoint, fsType string) {
	mounts, _ := os.ReadFile("/proc/self/mountinfo") // without /proc nothing is known
	for line := range strings.Lines(string(mounts)) {
		mount, source, _ := strings.Cut(line, " - ")
		mountFields, sourceFields := strings.Fields(mount), strings.Fields(source)
		if len(mountFields) < 5 || len(sourceFields) == 0 {
			continue
		}
		candidate := mountPathUnescaper.Replace(mountFields[4])
		containsPath := candidate == path || strings.HasPrefix(path, strings.TrimSuffix(candidate, "/")+"/")
		if containsPath && len(candidate) >= len(mountPoint) { // a later mount hides an earlier one
			mountPoint, fsType = candidate, sourceFields[0]
		}
	}
	return mountPoint, fsType
}
