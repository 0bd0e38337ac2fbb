//go:build !linux

package platform

// WritingProcess is known on Linux only.
func WritingProcess(string) (pid int) { return 0 }
