//go:build unix

package bench

import (
	"syscall"
	"time"
)

// exactProcessorTime is like processorTime, which counts in steps of 10 ms.
func exactProcessorTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // It fails only for invalid arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
