//go:build !asmacos

package platform

import (
	"bytes"
	"fmt"
	"os"
	"time"
)

// clockTick is the unit of times in /proc, on every architecture that Go supports.
const clockTick = 10 * time.Millisecond

// FootprintOf returns the footprint of a process. ok is false if the process does not exist.
func FootprintOf(pid int) (f Footprint, ok bool) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return f, false
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return f, false
	}

	f = parseMemoryUsage(status)
	f.CPU = parseCPUTime(stat)

	io, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)) // Not every kernel has I/O accounting.
	_, _ = fmt.Sscanf(string(io), "rchar: %d\nwchar: %d", new(int64), &f.Written)
	return f, true
}

// parseMemoryUsage returns the memory sizes in /proc/PID/status.
func parseMemoryUsage(status []byte) (f Footprint) {
	for line := range bytes.Lines(status) {
		var kib int64
		if _, err := fmt.Sscanf(string(line), "VmRSS: %d kB", &kib); err == nil {
			f.RSS = kib << 10
		}
		if _, err := fmt.Sscanf(string(line), "RssAnon: %d kB", &kib); err == nil {
			f.Own = kib << 10
		}
		if _, err := fmt.Sscanf(string(line), "VmHWM: %d kB", &kib); err == nil {
			f.Peak = kib << 10
		}
	}
	return f
}

// parseCPUTime returns the sum of the user and system time in /proc/PID/stat.
func parseCPUTime(stat []byte) time.Duration {
	// The program's name, in parentheses, may contain any character. So count fields from its end.
	const userField, systemField = 11, 12
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])

	var user, system int64
	if len(fields) > systemField {
		_, _ = fmt.Sscan(string(fields[userField]), &user)
		_, _ = fmt.Sscan(string(fields[systemField]), &system)
	}
	return time.Duration(user+system) * clockTick
}
