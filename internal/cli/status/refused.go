package status

import (
	"outlog/internal/base/human"
	"outlog/internal/base/laststart"
	"outlog/internal/cli/sidecar"
	"outlog/internal/health"
	"outlog/internal/maintenance/backups"
	"outlog/store"
)

// lastStartReasons reports an unfinished restore, or the error that has ended the last start, of a node that is not
// running. config is nil if the settings are unknown.
func lastStartReasons(db *store.Engine, config *sidecar.Settings) []health.Reason {
	if err := backups.CheckNotRestoring(db.Path()); err != nil {
		return []health.Reason{health.RunFailed.Reason(health.ProcessStage,
			"it cannot start, because a restore has not finished", "run the same `outlog restore` again")}
	}

	record, _, _ := laststart.Read(db.Path()) // Without a record, no failure is known.
	failure := record.Failure
	if failure == "" {
		return nil
	}

	return []health.Reason{health.RunFailed.Reason(health.ProcessStage,
		"its last start ended with an error: "+human.Printable(config.Redact(failure)), "remove the cause, and start it again")}
}
