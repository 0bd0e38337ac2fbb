package ops

import "outlog/internal/source/captured"

// ofTable is a gauge that each captured table has, unless it is no longer listed.
func ofTable(name, help string, read func(captured.Table) float64) metric {
	return metric{name, "gauge", []string{"table"}, help, func(s *snapshot, add adder) {
		for _, t := range s.tables {
			if t.Listed {
				add(read(t), t.Name)
			}
		}
	}}
}

func captureStates(s *snapshot, add adder) {
	for _, t := range s.tables {
		for _, state := range []captured.State{captured.Starting, captured.Watching, captured.Waiting, captured.NeedsAccept, captured.Failing} {
			if t.Listed {
				add(flag(t.State == state), t.Name, string(state))
			}
		}
	}
}

func lastScan(t captured.Table) float64 {
	if t.ScannedAt == nil {
		return 0
	}
	return float64(t.ScannedAt.UnixMilli()) / 1000
}
