package platform

import "runtime"

// BySystem returns the text for this operating system. Advice uses it to name commands that exist here.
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
