//go:build !linux || asmacos

package platform

// Linux is true if the Linux implementation is in use.
const Linux = false

// FootprintOf is implemented only on Linux.
func FootprintOf(int) (f Footprint, ok bool) { return f, false }

// IsMount returns false, because only Linux can mount a single file.
func IsMount(string) bool { return false }

// WritingProcess is implemented only on Linux.
func WritingProcess(string) (pid int) { return 0 }
