package capture

import "time"

// cpuMeter measures the CPU time that a scan uses.
type cpuMeter struct {
	startedAt  time.Time
	cpuAtStart time.Duration
}

func startCPUMeter() cpuMeter { return cpuMeter{time.Now(), processorTime()} }

// cost returns the CPU time since the meter started, so waiting for a lock or being suspended costs
// nothing. excluded is wall time that does not count, and reduces the result in proportion.
//
// The operating system measures only the whole process. That includes the garbage collection that
// a scan causes, but also deliveries, so the result is capped at 1.5 times the elapsed time.
func (m cpuMeter) cost(excluded time.Duration) time.Duration {
	elapsed := max(time.Since(m.startedAt), 1)
	used := min(processorTime()-m.cpuAtStart, elapsed*3/2)
	countedTime := elapsed - excluded
	return time.Duration(float64(used) * float64(countedTime) / float64(elapsed))
}
