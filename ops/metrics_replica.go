package ops

// collectReplicaLags has one sample for each file that is replicated.
func collectReplicaLags(s *snapshot, emit emitFunc) {
	for file, lag := range s.replicaLags {
		emit(lag.Seconds(), file)
	}
}
