package capture

import "time"

// cpuMeter measures what a scan costs.
type cpuMeter struct {
	startedAt  time.Time
	cpuAtStart time.Duration
}

func startCPUMeter() cpuMeter { return cpuMeter{time.Now(), processorTime()} }

// cost returns the processor time since the start, without the share of a time that does not
// count. Waiting for a lock, or in a suspended process, is therefore free.
//
// The system measures only the whole process. That includes the garbage collection which a scan
// causes, but also deliveries, so the result is at most one and a half times the elapsed time.
func (m cpuMeter) cost(excluded time.Duration) time.Duration {
	elapsed := max(time.Since(m.startedAt), 1)
	used := min(processorTime()-m.cpuAtStart, elapsed*3/2)
	return time.Duration(float64(used) * float64(elapsed-excluded) / float64(elapsed))
}
