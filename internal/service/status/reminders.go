package status

import (
	"context"

	"outlog/internal/base/private"
	"outlog/internal/deliver"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/health"
	"outlog/internal/service/run"
	"outlog/store"
)

// leftReminderReasons reports the reminders of removed targets and types. Without a configuration file, it
// is not known which those are.
func leftReminderReasons(ctx context.Context, db *store.DB, facts *health.Facts, config *run.Config) ([]health.Reason, error) {
	if config == nil || config.File == "" {
		return nil, nil
	}

	counts, err := consumerstate.CountLeftReminders(ctx, db, deliver.TypesOf(config.Targets))
	if err != nil {
		return nil, err
	}
	return health.AddLeftReminders(ctx, private.Reader(db), facts, counts)
}
