package cli

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// unmapProgram takes the pages of the program's file out of the resident set. A start touches
// nearly all of them once, and monitors and the OOM killer would count them for ever. They stay
// in the kernel's cache, so the next use of one reads no disk.
func unmapProgram() {
	program, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return
	}
	smaps, _ := os.ReadFile("/proc/self/smaps")
	for _, m := range unchanged(string(smaps), program) {
		_, _, _ = unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, unix.MADV_DONTNEED)
	}
}

type mapping struct{ start, end uintptr }

// unchanged returns the read-only mappings of a file that hold nothing but its content. One
// with pages of its own, in memory or swap, was written by the loader or a debugger, and
// would lose that.
func unchanged(smaps, file string) (all []mapping) {
	var m mapping
	var ofFile, clean bool
	for line := range strings.Lines(smaps) {
		switch f := strings.Fields(line); {
		case len(f) < 2:
		case !strings.HasSuffix(f[0], ":"): // the first line of a mapping
			_, err := fmt.Sscanf(f[0], "%x-%x", &m.start, &m.end)
			ofFile, clean = err == nil && strings.HasPrefix(f[1], "r-") && strings.HasSuffix(line, " "+file+"\n"), false
		case f[0] == "Anonymous:":
			clean = f[1] == "0"
		case f[0] == "Swap:" && f[1] == "0" && ofFile && clean:
			all = append(all, m)
		}
	}
	return all
}
