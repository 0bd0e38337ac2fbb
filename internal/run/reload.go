package run

import (
	"context"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/deliver"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/internal/run/settings"
	"outlog/internal/scheduled"
	"outlog/node"
)

// Reload reads the configuration again while the node runs. It adds, changes and removes targets
// (see deliver.Set.Apply) and schedules, and rereads a site's token. If the new configuration cannot be used,
// nothing changes, and the node's health reports the error until a reload succeeds.
func (r *Runner) Reload(ctx context.Context, read func() (*Config, error)) (serviceclient.ReloadResult, error) {
	next, err := read()
	if err != nil {
		return r.recordRefusedReload(next, err), err
	}
	result, err := r.applyConfig(ctx, next)
	if err != nil {
		return r.recordRefusedReload(next, err), err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.reloadFailure = nil
	return result, nil
}

// recordRefusedReload makes the error of a reload a health reason, and returns the result for
// `outlog reload`. next is the refused configuration, or nil if it could not be read.
func (r *Runner) recordRefusedReload(next *Config, err error) serviceclient.ReloadResult {
	r.mu.Lock()
	defer r.mu.Unlock()

	// The error may contain the values of either configuration's variables.
	message := r.currentConfig().Redact(err.Error())
	if next != nil {
		message = next.Redact(message)
	}

	detail := "the last reload was refused, so the previous configuration is still in use: " +
		strings.ReplaceAll(message, "\n", "; ")
	r.reloadFailure = []node.Reason{
		health.ReloadRefused.ReasonSince(health.SettingsStage, time.Now(), detail, refusedReloadAdvice(err)),
	}
	return serviceclient.ReloadResult{Error: message}
}

// handleReloadRequest reloads the configuration. If `outlog reload` has asked for that, it also
// writes the result for that command.
func (r *Runner) handleReloadRequest(ctx context.Context, dir string) error {
	isFromCommand := serviceclient.AcceptReload(dir)
	result, err := r.Reload(ctx, r.opts.Read)
	if isFromCommand {
		if err := serviceclient.WriteReloadResult(dir, result); err != nil {
			r.log.Warn("could not report the result of the reload", "error", err)
		}
	}
	return err
}

// refusedReloadAdvice returns what an operator should do after a reload was refused.
func refusedReloadAdvice(err error) string {
	if slices.ContainsFunc(settings.Errors(err), func(e *settings.Error) bool { return e.NeedsRestart }) {
		return "restart outlog to apply the change, or undo it and run `outlog reload`"
	}
	return "correct the file and run `outlog reload`; a new environment variable requires a restart"
}

// applyConfig switches the running service to a new configuration, and describes what has changed.
func (r *Runner) applyConfig(ctx context.Context, next *Config) (result serviceclient.ReloadResult, err error) {
	if err := r.currentConfig().requireSameSite(next); err != nil {
		return result, err
	}
	if err := r.currentConfig().CheckReloadable(next.Config); err != nil {
		return result, err
	}

	stored, err := deliver.AsStored(ctx, r.reader, next.Targets)
	if err != nil {
		return result, err
	}
	warnings, err := r.filterChangeWarnings(ctx, stored)
	if err != nil {
		return result, err
	}
	formerNames := r.formerNameWarnings(ctx, next.Targets, stored)
	scheduleWarnings := slices.Concat(
		check.MissedTimeWarnings(ctx, r.node.Store(), next.Schedules),
		check.FilteredScheduleWarnings(next.Config, r.node.Store().Now()))
	changes, err := r.replaceTargetsAndSchedules(ctx, next)
	if err != nil {
		return result, err
	}
	for _, text := range warnings {
		r.log.Warn("the new configuration does not send some waiting events", "detail", text)
	}
	for _, effect := range changes.Effects { // The node has logged these.
		warnings = append(warnings, effect.String())
	}
	if err := r.node.RenewToken(next.Join, next.ReadJoin); err != nil { // Load has checked the token.
		return result, err
	}
	r.warnOfShortTokens(next)

	r.config.Store(next)
	r.claimRows() // This may be the first target.

	// A new target gets every event that is committed after Reload has returned. The wait is
	// limited, because a target cannot register while the disk is full.
	ctx, cancel := context.WithTimeout(ctx, startWaitTimeout)
	defer cancel()
	// Waiting for position 0 only waits until the target has its cursor.
	for _, name := range changes.Added {
		_ = r.node.WaitStarted(ctx, name) // The node's health reports a target that cannot start.
	}
	warnings = slices.Concat(warnings, formerNames, scheduleWarnings)
	r.log.Info("configuration read again",
		"added", changes.Added, "changed", changes.Changed, "removed", changes.Removed, "unchanged", changes.Unchanged)

	editedTargets := slices.DeleteFunc(slices.Clone(next.Targets), func(target Target) bool {
		return slices.Contains(changes.Unchanged, target.Name)
	})
	// The node itself reports an unreadable log.
	filterWarnings, _ := check.FilterWarnings(ctx, r.node.Store(), editedTargets)

	renamed := map[string]string{}
	for name, oldName := range changes.Renamed {
		renamed[next.Redact(name)] = next.Redact(oldName)
	}
	return serviceclient.ReloadResult{
		Added:       next.redactAll(changes.Added),
		Changed:     next.redactAll(changes.Changed),
		Removed:     next.redactAll(changes.Removed),
		Unchanged:   next.redactAll(changes.Unchanged),
		RenamedFrom: renamed,
		Schedules:   r.nextScheduledTimes(next),
		Warnings:    next.redactAll(slices.Concat(next.Warnings, warnings, filterWarnings)),
	}, nil
}

func (r *Runner) replaceTargetsAndSchedules(ctx context.Context, next *Config) (changes deliver.Changes, err error) {
	err = r.node.Schedules().Replace(ctx, next.Schedules, func() (err error) {
		changes, err = r.targets.Apply(ctx, next.Targets)
		return err
	})
	if err != nil {
		return changes, err
	}

	r.targets.RemoveEndedJobs(ctx)
	return changes, nil
}

func (r *Runner) nextScheduledTimes(config *Config) map[string]time.Time {
	times := map[string]time.Time{}
	for _, s := range config.Schedules {
		times[s.Name] = scheduled.NextTimes(s, r.node.Store().Now(), 1)[0]
	}
	return times
}

// redactAll applies Redact to each text. The result is never nil, so that it is not null in JSON.
func (c *Config) redactAll(texts []string) []string {
	redacted := []string{}
	for _, text := range texts {
		redacted = append(redacted, c.Redact(text))
	}
	return redacted
}

// reloadReasons reports a refused reload.
func (r *Runner) reloadReasons(context.Context) []node.Reason {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.reloadFailure)
}
