package platform

import "runtime"

// BySystem returns the argument for the current operating system. Messages use it to suggest
// commands that exist on the user's machine.
func BySystem(linux, macOS, windows string) string {
	switch {
	case Linux:
		return linux
	case runtime.GOOS == "windows":
		return windows
	}
	return macOS
}

// ByShell is BySystem for a text that is the same on Linux and macOS.
func ByShell(unix, windows string) string { return BySystem(unix, unix, windows) }
