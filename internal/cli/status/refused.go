package status

import (
	"outlog/internal/base/human"
	"outlog/internal/base/laststart"
	"outlog/internal/health"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run"
	"outlog/store"
)

// lastStartReasons reports an unfinished restore, or the error that has ended the last start, of a node that is not
// running. config is nil if the settings are unknown.
func lastStartReasons(db *store.Engine, config *run.Config) []health.Reason {
	if err := backups.CheckNotRestoring(db.Path()); err != nil {
		return []health.Reason{health.RunFailed.Reason(health.ProcessStage,
			"it cannot start, because a restore has not finished", "run the same `outlog restore` again")}
	}

	record, _, _ := laststart.Read(db.Path()) // Without a record, no failure is known.
	failure := record.Failure
	if failure == "" {
		return nil
	}

	if config != nil {
		failure = config.Redact(failure)
	}
	return []health.Reason{health.RunFailed.Reason(health.ProcessStage,
		"its last start ended with an error: "+human.Printable(failure), "remove the cause, and start it again")}
}
