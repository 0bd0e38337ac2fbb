package ops

// collectLastBackup has a sample only if the node makes backups.
func collectLastBackup(s *snapshot, emit emitFunc) {
	if !s.hasBackups {
		return
	}

	var seconds int64
	if s.lastBackup != nil {
		seconds = s.lastBackup.At.Unix()
	}
	emit(float64(seconds))
}
