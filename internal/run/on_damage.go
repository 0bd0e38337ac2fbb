package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/base/sqlcode"
	"outlog/internal/health"
	"outlog/internal/run/settings"
	"outlog/node"
)

// autoRecovers reports whether the configuration says `on_damage: recover`.
func (c *Config) autoRecovers() bool { return c.OnDamage == "recover" }

// checkOnDamage refuses `on_damage: recover` if the log holds data that cannot be rebuilt from the
// application's rows.
func (c *Config) checkOnDamage() error {
	if !c.autoRecovers() {
		return nil
	}

	var lostData string
	switch {
	case len(c.Capture) > 0:
		lostData = "the changes of captured tables"
	case c.Pattern != nil:
		lostData = "the records that distinguish tenants from their copies"
	case c.IsSite() || c.Collects || c.Hub != "":
		lostData = "the cursors of a fleet"
	case len(c.Databases) == 0:
		lostData = "every event, because there is no application's file"
	default:
		return nil
	}
	return c.Errorf("on_damage",
		"a new log would lose %s, so an operator has to decide; remove this setting, and use `outlog recover`", lostData)
}

// minAutoRecoveryInterval is the minimum time between two automatic recoveries. The node's health
// shows a warning for the same time after each.
const minAutoRecoveryInterval = 24 * time.Hour

// isRecentAutomatic reports whether the recovery was automatic, and happened within the last day.
func (r recoveryRecord) isRecentAutomatic() bool {
	return r.Automatic && time.Since(r.At).Abs() < minAutoRecoveryInterval
}

// autoRecoveryBlocker returns why outlog must not replace a damaged log automatically, or "" if it
// may. The text completes the sentence "outlog does not recover by itself, because …".
func (c *Config) autoRecoveryBlocker() string {
	facts := ReadPreconditions(resolvedLogPath(c.Dir))
	isRemovalDisabled := c.RemoveRows != nil && !*c.RemoveRows
	switch {
	case readRecovery(c.Dir).isRecentAutomatic():
		return "it has done so within the last day"
	case facts == nil:
		return "it is unknown whether rows were skipped or a target was paused"
	case facts.IsHeadquarters:
		return "the log has the tokens and cursors of a fleet's sites"
	case facts.HasSkippedRows:
		return "rows that --from now has skipped would be delivered"
	case facts.KeepsRows || isRemovalDisabled:
		return "the table keeps its delivered rows, which would all be sent again"
	case facts.HasEventsWithoutRows:
		return "undelivered events have no row any more, and would be lost"
	case len(facts.PausedTargets) > 0:
		return human.Printable(facts.PausedTargets[0]) + " is paused, and would be resumed"
	}

	for _, name := range facts.Targets {
		if _, err := c.Target(name); err != nil {
			return human.Printable(name) + " is no longer in the configuration, and would lose its events"
		}
	}
	return ""
}

const noAutoRecoveryPrefix = "outlog does not recover by itself, because "

// ErrStartAgain is returned by DamageGuard.HandleExit when the caller should start the service
// again.
var ErrStartAgain = errors.New("the service has released the log for a recovery")

// DamageGuard implements the setting on_damage. A process uses one guard for all its runs of the
// service. The zero value is ready to use.
type DamageGuard struct {
	retryAt time.Time // set after a recovery has failed
}

// mayRecover reports whether a damaged log may be replaced automatically now.
func (g *DamageGuard) mayRecover(config *Config) bool {
	return config.autoRecovers() && time.Now().After(g.retryAt) && config.autoRecoveryBlocker() == ""
}

const (
	// quickDamageCheckTimeout limits the check of the log after an error that does not itself
	// indicate damage.
	quickDamageCheckTimeout = 5 * time.Second
	// damageRecheckDelay is the pause before a recovery checks the log for the last time.
	damageRecheckDelay = 2 * time.Second
	// recoveryRetryDelay is the minimum time between a failed recovery and the next attempt.
	recoveryRetryDelay = time.Hour
	// recoveryPollInterval is how often a running service checks whether to stop for a recovery.
	recoveryPollInterval = 2 * time.Second
)

// HandleExit decides what follows after a start or a run of the service has ended with err. The
// Runner must be closed. HandleExit returns:
//
//   - ErrStartAgain, if the service stopped for a recovery, or the guard has recovered the log;
//   - a *damage.LogError, if the log is damaged and was not replaced;
//   - err, if the log is not damaged.
func (g *DamageGuard) HandleExit(ctx context.Context, config *Config, log *slog.Logger, err error) error {
	if errors.Is(err, errStopForRecovery) {
		// If the recovery fails, the service continues with its old log.
		g.tryRecovery(ctx, config, log)
		return ErrStartAgain
	}
	// The service has released the log, so that `outlog recover` can replace it.
	if errors.Is(err, errStopForCommand) {
		return ErrStartAgain
	}

	damageErr := findDamageAfter(ctx, config.Dir, err)
	if damageErr == nil {
		return err
	}
	if g.mayRecover(config) && g.tryRecovery(ctx, config, log) {
		return ErrStartAgain
	}

	damage.MarkIfDamaged(resolvedLogPath(config.Dir), damageErr)
	if blocker := config.autoRecoveryBlocker(); config.autoRecovers() && blocker != "" {
		return fmt.Errorf("%w; %s%s", newDamagedError(config.Dir, damageErr), noAutoRecoveryPrefix, blocker)
	}
	return newDamagedError(config.Dir, damageErr)
}

// findDamageAfter checks the log after the service has ended with an error, because a damaged page
// can cause almost any error. It returns the damage, or nil if it finds none.
func findDamageAfter(ctx context.Context, dir string, err error) (damageErr error) {
	if err == nil {
		return nil
	}
	hasOtherCause := errors.Is(err, ErrTakeOver) || errors.Is(err, platform.ErrOwned) || len(settings.Errors(err)) > 0
	if hasOtherCause || !HasRunIn(dir) {
		return nil
	}

	// The check reads the whole log, so limit its time unless err itself points to damage.
	if !sqlcode.IsDamaged(err) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, quickDamageCheckTimeout)
		defer cancel()
	}
	damageErr, _ = checkLogFile(ctx, dir) // If the check fails, the caller reports the original error.
	return damageErr
}

// tryRecovery quarantines the log if it is damaged. It returns true if it has done that, or if the
// log has turned out to be intact. After a failure, the guard allows no recovery for an hour.
func (g *DamageGuard) tryRecovery(ctx context.Context, config *Config, log *slog.Logger) bool {
	if err := recoverIfDamaged(ctx, config.Dir, log); err != nil {
		g.retryAt = time.Now().Add(recoveryRetryDelay)
		log.Error("could not recover from the damaged log", "error", err, "advice", health.AdviceDamaged)
		return false
	}
	return true
}

// recoverIfDamaged checks the log again after a short pause, and quarantines it if it is still
// damaged.
//
// SQLite also reports a read error of the disk as damage, although the disk may work again later.
// So recoverIfDamaged fails unless the files are readable both before and after the check.
func recoverIfDamaged(ctx context.Context, dir string, log *slog.Logger) error {
	database := resolvedLogPath(dir)
	lock, err := platform.Own(database)
	if err != nil {
		return err
	}
	defer lock.Release()

	if err := checkReadable(database, database+"-wal"); err != nil {
		return err
	}
	retry.Sleep(ctx, damageRecheckDelay)
	damageErr, err := checkLogFile(ctx, dir)
	if err != nil {
		return err
	}
	if damageErr == nil {
		return damage.RemoveMarker(database)
	}

	if err := checkReadable(database, database+"-wal"); err != nil {
		return err
	}
	const automatic = true
	quarantinePath, err := quarantineLog(lock, dir, automatic)
	if err != nil {
		return err
	}
	log.Error("the log is damaged, so a new one continues from the application's rows",
		"reason", damageErr.Error(), "old_log", quarantinePath)
	return nil
}

// checkReadable reads each file to its end, and skips missing files. The process must not have the
// files open as a database, because on some systems closing a file releases all its locks.
func checkReadable(paths ...string) error {
	for _, path := range paths {
		f, err := os.Open(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}

		_, err = io.Copy(io.Discard, f)
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// These errors end a run, so that the DamageGuard or `outlog recover` can replace the log.
var (
	errStopForRecovery = errors.New("the service has stopped for a recovery")
	errStopForCommand  = errors.New("the service has stopped for a command")
)

func isStopForRecovery(err error) bool {
	return errors.Is(err, errStopForRecovery) || errors.Is(err, errStopForCommand)
}

// confirmedDamage returns a *damage.LogError if the node has confirmed that its log is damaged.
func (r *Runner) confirmedDamage() error {
	marker := damage.ReadMarker(r.node.Store().Path())
	if marker == nil || !marker.Confirmed {
		return nil
	}
	return newDamagedError(r.currentConfig().Dir, damage.Errorf("%s", marker.Reason))
}

// untilRecovery returns a context that is cancelled when the service should stop for a recovery.
// Its cause is then errStopForRecovery or errStopForCommand. The caller must call stop.
func (r *Runner) untilRecovery(ctx context.Context) (_ context.Context, stop func()) {
	// With a child, an operator cannot stop outlog without stopping the application too. So the
	// service releases the log when `outlog recover` asks for it.
	releasesOnRequest := r.opts.Application != nil
	mayNeedToStop := r.opts.Guard != nil && (r.currentConfig().autoRecovers() || releasesOnRequest)
	if !mayNeedToStop {
		return ctx, func() {}
	}

	ctx, cancel := context.WithCancelCause(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for retry.Sleep(ctx, recoveryPollInterval) {
			if releasesOnRequest && platform.IsReleaseRequested(r.node.Store().Path()) {
				cancel(errStopForCommand)
			} else if r.confirmedDamage() != nil && r.opts.Guard.mayRecover(r.currentConfig()) {
				cancel(errStopForRecovery)
			}
		}
	}()

	return ctx, func() {
		cancel(nil)
		<-done
	}
}

// recoveryReasons reports an automatic recovery within the last day. If the log is damaged now, it
// also reports what prevents an automatic recovery.
func (r *Runner) recoveryReasons(context.Context) (reasons []node.Reason) {
	config := r.currentConfig()
	if !config.autoRecovers() {
		return nil
	}

	record := readRecovery(config.Dir)
	oldLogPath := filepath.Join(filepath.Dir(r.node.Store().Path()), record.File)
	if record.isRecentAutomatic() && platform.Exists(oldLogPath) {
		reasons = append(reasons, health.LogRecovered.ReasonSince(health.DatabaseStage, record.At,
			"the log was damaged, so a new one has continued from the application's rows; "+
				"events may have been sent again, and only the old log has the posted events and the history",
			"check the disk; this warning ends after a day, "+
				"or when you move or delete "+human.Printable(config.Redact(oldLogPath))))
	}

	if r.confirmedDamage() == nil {
		return reasons
	}
	if blocker := config.autoRecoveryBlocker(); blocker != "" {
		reasons = append(reasons, health.SettingSuspicious.Reason("on_damage", noAutoRecoveryPrefix+blocker,
			health.AdviceDamaged))
	}
	return reasons
}
