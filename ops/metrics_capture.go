package ops

import "outlog/internal/source/capturestate"

// perTableGauge returns a gauge with one sample for each table that is configured for capture.
func ofTable(name, help string, read func(capturestate.Table) float64) metric {
	return metric{
		name:   name,
		kind:   "gauge",
		labels: []string{"table"},
		help:   help,
		read: func(s *snapshot, add adder) {
			for _, t := range s.tables {
				if t.Listed {
					add(read(t), t.Name)
				}
			}
		},
	}
}

// collectCaptureStates reports 1 for each captured table's current state, and 0 for the other states.
func captureStates(s *snapshot, add adder) {
	states := []capturestate.State{
		capturestate.Starting,
		capturestate.Watching,
		capturestate.Waiting,
		capturestate.NeedsAccept,
		capturestate.Failing,
	}

	for _, t := range s.tables {
		if !t.Listed {
			continue
		}
		for _, state := range states {
			add(flag(t.State == state), t.Name, string(state))
		}
	}
}

func lastScan(t capturestate.Table) float64 {
	if t.ScannedAt == nil {
		return 0
	}
	return float64(t.ScannedAt.UnixMilli()) / 1000
}
