package capture

import "time"

// meter measures the cost of a scan.
type meter struct {
	began     time.Time
	processor time.Duration
}

func startMeter() meter { return meter{time.Now(), processorTime()} }

// elapsed returns the time since the start, but no more than the process has computed. A scan that
// waited for a lock, or in a process that was suspended, must not be followed by a long rest.
func (m meter) elapsed() time.Duration { return min(time.Since(m.began), processorTime()-m.processor) }
