package ops

// collectReplicaLags has one sample for each file that Litestream must replicate.
func collectReplicaLags(s *snapshot, emit emitFunc) {
	for file, lag := range s.replicaLags {
		emit(lag.Seconds(), file)
	}
}
