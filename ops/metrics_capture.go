package ops

import "outlog/internal/admin/capturestate"

// perTableGauge returns a gauge with one sample for each table that is configured for capture.
func perTableGauge(name, help string, read func(capturestate.Table) float64) metric {
	return metric{
		name:   name,
		kind:   "gauge",
		labels: []string{"table"},
		help:   help,
		collect: func(s *snapshot, emit emitFunc) {
			for _, t := range s.capturedTables {
				if t.Listed {
					emit(read(t), t.Name)
				}
			}
		},
	}
}

// collectCaptureStates reports 1 for each captured table's current state, and 0 for the other
// states. It skips tables that are no longer listed in the configuration.
func collectCaptureStates(s *snapshot, emit emitFunc) {
	states := []capturestate.State{
		capturestate.Starting,
		capturestate.Watching,
		capturestate.Waiting,
		capturestate.NeedsAccept,
		capturestate.Failing,
	}

	for _, table := range s.capturedTables {
		if !table.Listed {
			continue
		}
		for _, state := range states {
			emit(boolToFloat(table.State == state), table.Name, string(state))
		}
	}
}

func lastScanUnixSeconds(t capturestate.Table) float64 {
	if t.ScannedAt == nil {
		return 0
	}
	return float64(t.ScannedAt.UnixMilli()) / 1000
}
