package capture

import "time"

// meter measures what a scan costs.
type meter struct {
	began     time.Time
	processor time.Duration
}

func startMeter() meter { return meter{time.Now(), processorTime()} }

// cost returns the processor time since the start, without the share of a time that does not
// count. Waiting for a lock, or in a suspended process, is therefore free.
//
// The system measures only the whole process. That includes the garbage collection which a scan
// causes, but also deliveries, so the result is at most one and a half times the elapsed time.
func (m meter) cost(without time.Duration) time.Duration {
	elapsed := max(time.Since(m.began), 1)
	used := min(processorTime()-m.processor, elapsed*3/2)
	return time.Duration(float64(used) * float64(elapsed-without) / float64(elapsed))
}
