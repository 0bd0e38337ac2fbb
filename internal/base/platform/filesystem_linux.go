//go:build !asmacos

package platform

import (
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// These sets hold file system types, named as in /proc/self/mountinfo.
var (
	networkTypes = map[string]bool{
		"nfs": true, "nfs4": true, "cifs": true, "smb3": true, "smbfs": true,
		"ceph": true, "afs": true, "coda": true, "9p": true,
	}

	// localFUSE lists the FUSE file systems that are known to store their files on this machine.
	localFUSE = map[string]bool{
		"fuse.fuse-overlayfs": true, "fuse.mergerfs": true, "fuse.unionfs": true, "fuse.unionfs-fuse": true,
		"fuse.bindfs": true, "fuse.encfs": true, "fuse.gocryptfs": true, "fuse.cryfs": true, "fuse.securefs": true,
		"fuse.ntfs-3g": true, "fuse.lxcfs": true, "fuse.zfs-fuse": true, "fuse.ext4": true, "fuse.ext2": true,
	}
)

// FileSystemOf returns the file system that path is on, or the zero value if path does not exist.
// An unknown FUSE file system is assumed to be a network file system. Most are, and those can
// damage SQLite files.
func FileSystemOf(path string) FileSystem {
	var st unix.Statfs_t
	if unix.Statfs(path, &st) != nil {
		return FileSystem{}
	}

	_, fsType := mountOf(Absolute(Resolve(path)))
	isUnknownFUSE := fsType == "fuse" || (strings.HasPrefix(fsType, "fuse.") && !localFUSE[fsType])
	return FileSystem{
		Name:             fsType,
		Network:          isUnknownFUSE || networkTypes[fsType],
		NetworkIsAssumed: isUnknownFUSE,
		Memory:           fsType == "tmpfs" || fsType == "ramfs",
		ReadOnly:         st.Flags&unix.ST_RDONLY != 0,
	}
}

// IsMount reports whether a file is mounted without its directory, as a container can do with a
// file of the host. Neighbouring files, such as the WAL, are then not shared with the host.
func IsMount(path string) bool {
	// Each health check asks this. Since Linux 5.8, statx spares reading the table of mounts.
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_TYPE, &stat)
	if err == nil && stat.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		isDir := stat.Mode&unix.S_IFMT == unix.S_IFDIR
		return !isDir && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	}

	path = Absolute(Resolve(path))
	info, err := os.Stat(path)
	if err != nil {
		return false
	}

	mountPoint, _ := mountOf(path)
	return !info.IsDir() && mountPoint == path
}

// mountPathUnescaper undoes the escapes of /proc/self/mountinfo.
var mountPathUnescaper = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// mountOf returns the mount point and file system type for a path, which must be absolute and free
// of symbolic links. It returns empty strings if /proc is not available.
func mountOf(path string) (mountPoint, fsType string) {
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	for line := range strings.Lines(string(mounts)) {
		// An example, for the mount point /data: 36 35 98:0 / /data rw - ext4 /dev/sda1 rw
		mount, source, _ := strings.Cut(line, " - ")
		mountFields, sourceFields := strings.Fields(mount), strings.Fields(source)
		if len(mountFields) < 5 || len(sourceFields) == 0 {
			continue
		}

		// The longest match wins. If two mounts have the same path, the later hides the earlier.
		candidate := mountPathUnescaper.Replace(mountFields[4])
		containsPath := candidate == path || strings.HasPrefix(path, strings.TrimSuffix(candidate, "/")+"/")
		if containsPath && len(candidate) >= len(mountPoint) {
			mountPoint, fsType = candidate, sourceFields[0]
		}
	}
	return mountPoint, fsType
}
