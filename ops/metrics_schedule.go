package ops

// collectLastRuns has one sample for each schedule of the program.
func collectLastRuns(s *snapshot, emit emitFunc) {
	for _, schedule := range s.node.Schedules {
		var seconds int64
		if !schedule.Last.IsZero() {
			seconds = schedule.Last.Unix()
		}
		emit(float64(seconds), schedule.Name)
	}
}
