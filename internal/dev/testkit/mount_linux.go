package testkit

import (
	"syscall"
	"testing"
)

// MountTmpfs mounts a tmpfs on dir until the test ends, with options such as "size=2m". It skips
// the test if this process may not mount.
func MountTmpfs(t testing.TB, dir, options string) {
	t.Helper()
	mount(t, "tmpfs", dir, "tmpfs", 0, options)
}

// BindMount is like MountTmpfs, but shows the file or directory source at target.
func BindMount(t testing.TB, source, target string) {
	t.Helper()
	mount(t, source, target, "", syscall.MS_BIND, "")
}

func mount(t testing.TB, source, target, fileSystem string, flags uintptr, options string) {
	t.Helper()
	NeedsRoot(t)
	if err := syscall.Mount(source, target, fileSystem, flags, options); err != nil {
		t.Skip("the test needs the right to mount:", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(target, syscall.MNT_DETACH) }) // The test may have unmounted it.
}
