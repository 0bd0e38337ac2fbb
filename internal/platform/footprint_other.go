//go:build !linux

package platform

// FootprintOf knows nothing on this system.
func FootprintOf(int) (f Footprint, ok bool) { return f, false }

func unmapProgram() {}
