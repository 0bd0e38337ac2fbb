//go:build !linux

package footprint

// Of knows nothing on this system.
func Of(int) (f Footprint, ok bool) { return f, false }

func unmapProgram() {}
