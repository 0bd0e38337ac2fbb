package check

import (
	"context"
	"fmt"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/timers"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/node"
	"outlog/store"
)

// checkBeforeMigration completes the report for a log that is not migrated yet, with the checks that need only its
// events. Those have the same columns in every version.
func (r *Report) checkBeforeMigration(ctx context.Context, config *settings.Config) error {
	db, err := store.OpenAnyVersion(ctx, node.DatabasePath(config.Dir))
	if err != nil {
		return err
	}
	defer db.Close()

	dryRuns, warnings, err := checkFilters(ctx, db, config.Targets, waitingRows(ctx, config))
	if err != nil {
		return err
	}

	for _, target := range config.Targets {
		if dryRun := dryRuns[target.Name]; dryRun != nil && dryRun.MeetsConvertedValue {
			warnings = append(warnings, fmt.Sprintf("deliver.%s.when: it reads 0 or a text as a boolean, or adds or sorts decimal texts "+
				"as numbers, so it may pass other events than before the upgrade; compare its count with that of the old `outlog check`",
				human.Printable(target.Name)))
		}
		if dryRun := dryRuns[target.Name]; dryRun != nil && dryRun.Failed > 0 {
			warnings = append(warnings, fmt.Sprintf("deliver.%s.when: it fails for a recent event, so such a delivery would be dead",
				human.Printable(target.Name)))
		}
		r.Targets = append(r.Targets, TargetReport{
			Name:      target.Name,
			To:        target.Describe().Text,
			Types:     target.Types,
			IsJob:     target.IsJob,
			StartText: "its cursor can be read once the log is migrated",
			When:      dryRuns[target.Name],
		})
	}

	if err := r.checkRemindersBeforeMigration(ctx, db, config); err != nil {
		return err
	}

	const note = "the next start migrates the log; until then, cursors, tenants and captured tables are not checked"
	r.Warnings = slices.Concat(r.Warnings, warnings, MissedTimeWarnings(ctx, db, config.Schedules), []string{note})
	return checkSpaceForUpgrade(ctx, config)
}

func (r *Report) checkRemindersBeforeMigration(ctx context.Context, db *store.Engine, config *settings.Config) error {
	if err := r.checkOrder(ctx, db, timers.WholeLog); err != nil {
		return err
	}

	stored, err := delivery.CountStoredReminders(ctx, db.Reader())
	for _, group := range stored {
		keepsThem := func(target deliver.Spec) bool {
			return (target.Name == group.Consumer || target.Formerly == group.Consumer) && typepattern.Matcher(target.Types...)(group.Type)
		}
		if !slices.ContainsFunc(config.Targets, keepsThem) {
			r.Warnings = append(r.Warnings, fmt.Sprintf("%s has %s of type %s, which it does not take in these settings; "+
				"the upgrade passes none to another target without `formerly`, so finish this change with the present version, "+
				"and delete the copies that its `outlog status` shows",
				human.Printable(group.Consumer), human.Count(group.Reminders, "reminder", "reminders"), human.Printable(group.Type)))
		}
	}
	return err
}

// checkOrder warns of the types whose order the upgrade changes, among the last limit events.
func (r *Report) checkOrder(ctx context.Context, db *store.Engine, limit int64) error {
	warning, err := timers.OrderWarning(ctx, db.Reader(), limit)
	if warning != "" {
		r.Warnings = append(r.Warnings, warning)
	}
	return err
}

// checkSpaceForUpgrade returns an error if the disk is too full for the copy that a start makes
// before it migrates an older log.
func checkSpaceForUpgrade(ctx context.Context, config *settings.Config) error {
	options := store.Options{
		Path:           node.DatabasePath(config.Dir),
		AllowNetworkFS: config.AllowNetworkFS,
		Migrations:     []store.Migrations{intake.Migrations},
	}
	options.Engine.Sidecar = &private.SidecarLog{}
	if config.Hub != "" || config.Collect.URL != "" {
		options.Migrations = append(options.Migrations, headquarters.Migrations)
	}

	// Look is a dry run of store.Open, which includes the check for free space.
	err := store.Look(ctx, options)
	if store.IsFull(err) {
		return err
	}
	return nil // Other refusals, such as of a read-only mount, may not apply to the service.
}
