//go:build !linux || asmacos

package platform

// Linux says that the code for Linux is in use.
const Linux = false

// FootprintOf knows nothing on this system.
func FootprintOf(int) (f Footprint, ok bool) { return f, false }

// IsMount reports whether a file is mounted by itself; only Linux does that.
func IsMount(string) bool { return false }

// WritingProcess is known on Linux only.
func WritingProcess(string) (pid int) { return 0 }
