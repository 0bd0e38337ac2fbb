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
	"outlog/internal/maintenance/health"
	"outlog/internal/service/settings"
	"outlog/node"
)

// autoRecovers reports whether the configuration says `on_damage: recover`.
func (c *Config) recovers() bool { return c.OnDamage == "recover" }

// checkOnDamage refuses `on_damage: recover` if the log holds data that cannot be rebuilt from the
// application's rows.
func (c *Config) checkOnDamage() error {
	if !c.recovers() {
		return nil
	}

	var loses string
	switch {
	case len(c.Capture) > 0:
		loses = "the changes of captured tables"
	case c.Pattern != nil:
		loses = "the records that distinguish tenants from their copies"
	case c.IsSite() || c.Collects || c.Hub != "":
		loses = "the cursors of a fleet"
	case len(c.Databases) == 0:
		loses = "every event, because there is no application's file"
	default:
		return nil
	}
	return c.Errorf("on_damage", "a new log would lose %s, so an operator has to decide; remove this setting, and use `outlog recover`", loses)
}

// minAutoRecoveryInterval is the minimum time between two automatic recoveries. The node's health
// shows a warning for the same time after each.
const recoverEvery = 24 * time.Hour

// isRecentAutomatic reports whether the recovery was automatic, and happened within the last day.
func (r recovery) isRecent() bool {
	return r.ByItself && time.Since(r.At).Abs() < recoverEvery
}

// autoRecoveryBlocker returns the reason why outlog must not replace the log automatically, or ""
// if it may. The text continues noAutoRecoveryPrefix.
func (c *Config) needsPerson() string {
	s := ReadStakes(logIn(c.Dir))
	isRemovalDisabled := c.RemoveRows != nil && !*c.RemoveRows
	switch {
	case readRecovery(c.Dir).isRecent():
		return "it has done so within the last day"
	case s == nil:
		return "it is unknown whether rows were skipped or a target was paused"
	case s.Headquarters:
		return "the log has the tokens and cursors of a fleet's sites"
	case s.Skipped:
		return "rows that --from now has skipped would be delivered"
	case s.Kept || isRemovalDisabled:
		return "the table keeps its delivered rows, which would all be sent again"
	case s.Rowless:
		return "undelivered events have no row any more, and would be lost"
	case len(s.Paused) > 0:
		return human.Printable(s.Paused[0]) + " is paused, and would be resumed"
	}

	for _, name := range s.Targets {
		if _, err := c.Target(name); err != nil {
			return human.Printable(name) + " is no longer in the configuration, and would lose its events"
		}
	}
	return ""
}

const notByItself = "outlog does not recover by itself, because "

// ErrStartAgain is returned by DamageGuard.HandleExit when the caller should start the service
// again.
var ErrStartAgain = errors.New("the service has released the log for a recovery")

// DamageGuard implements the setting on_damage. A process uses one guard for all its runs of the
// service. The zero value is ready to use.
type Guard struct {
	notBefore time.Time // It is set after a recovery has failed.
}

// mayRecover reports whether a damaged log may be replaced automatically now.
func (g *Guard) wants(c *Config) bool {
	return c.recovers() && time.Now().After(g.notBefore) && c.needsPerson() == ""
}

const (
	// quickDamageCheckTimeout limits the check of the log after an error that does not itself indicate
	// damage.
	briefLook = 5 * time.Second
	// damageRecheckDelay is the pause before a recovery checks the log for the last time.
	secondLook = 2 * time.Second
	// recoveryRetryDelay is the minimum time between a failed recovery and the next attempt.
	recoveryRetryDelay = time.Hour
	// recoveryPollInterval is how often a running service checks whether to stop for a recovery.
	recoveryPollInterval = 2 * time.Second
)

// HandleExit decides what follows after a start or a run of the service has ended with err. The
// Runner must be closed. HandleExit returns:
//
//   - ErrStartAgain, if the service stopped for a recovery, or the guard has recovered the log;
//   - a *DamagedError, if the log is damaged and was not replaced;
//   - err, if the log is not damaged.
func (g *Guard) After(ctx context.Context, c *Config, log *slog.Logger, err error) error {
	if errors.Is(err, errRecover) {
		// If the recovery fails, the service continues with its old log.
		g.try(ctx, c, log)
		return ErrStartAgain
	}
	if errors.Is(err, errRelease) {
		return ErrStartAgain
	}

	found := damageBehind(ctx, c.Dir, err)
	if found == nil {
		return err
	}
	if g.wants(c) && g.try(ctx, c, log) {
		return ErrStartAgain
	}

	damage.MarkIfDamaged(logIn(c.Dir), found)
	if why := c.needsPerson(); c.recovers() && why != "" {
		return fmt.Errorf("%w; %s%s", damaged(c.Dir, found), notByItself, why)
	}
	return damaged(c.Dir, found)
}

// findDamageAfter checks the log after the service has ended with an error, because a damaged page
// can cause almost any error. It returns the damage, or nil if it finds none.
func damageBehind(ctx context.Context, dir string, err error) (found error) {
	if err == nil {
		return nil
	}
	hasOtherCause := errors.Is(err, ErrTakeOver) || errors.Is(err, platform.ErrOwned) || len(settings.Errors(err)) > 0
	if hasOtherCause || !HasRunIn(dir) {
		return nil
	}

	if !sqlcode.IsDamaged(err) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, briefLook)
		defer cancel()
	}
	found, _ = examine(ctx, dir) // If the check fails, the caller reports the original error.
	return found
}

// tryRecovery quarantines the log if it is damaged. It returns true if it has done that, or if the
// log has turned out to be intact. After a failure, the guard allows no recovery for an hour.
func (g *Guard) try(ctx context.Context, c *Config, log *slog.Logger) bool {
	if err := recoverIfDamaged(ctx, c.Dir, log); err != nil {
		g.notBefore = time.Now().Add(recoveryRetryDelay)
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
	database := logIn(dir)
	lock, err := platform.Own(database)
	if err != nil {
		return err
	}
	defer lock.Release()

	if err := readThrough(database, database+"-wal"); err != nil {
		return err
	}
	retry.Sleep(ctx, secondLook)
	found, err := examine(ctx, dir)
	if err != nil {
		return err
	}
	if found == nil {
		return damage.RemoveMarker(database)
	}

	if err := readThrough(database, database+"-wal"); err != nil {
		return err
	}
	aside, err := setLogAside(lock, dir, true)
	if err != nil {
		return err
	}
	log.Error("the log is damaged, so a new one continues from the application's rows", "reason", found.Error(), "old_log", aside)
	return nil
}

// checkReadable reads each file to its end, and skips missing files. The process must not have the
// files open as a database, because on some systems closing a file releases all its locks.
func readThrough(paths ...string) error {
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
	errRecover = errors.New("the service has stopped for a recovery")
	errRelease = errors.New("the service has stopped for a command")
)

func isForRecovery(err error) bool { return errors.Is(err, errRecover) || errors.Is(err, errRelease) }

// confirmedDamage returns a *DamagedError if the node has confirmed that its log is damaged.
func (r *Runner) confirmedDamage() error {
	note := damage.ReadMarker(r.node.Store().Path())
	if note == nil || !note.Confirmed {
		return nil
	}
	return damaged(r.currentConfig().Dir, damage.Errorf("%s", note.Reason))
}

// untilRecovery returns a context that is cancelled when the service should stop for a recovery.
// Its cause is then errStopForRecovery or errStopForCommand. The caller must call stop.
func (r *Runner) untilRecovery(ctx context.Context) (_ context.Context, stop func()) {
	// With a child, an operator cannot stop outlog without stopping the application too. So the service
	// releases the log when `outlog recover` asks for it.
	releases := r.o.Application != nil
	mayNeedToStop := r.o.Guard != nil && (r.config.recovers() || releases)
	if !mayNeedToStop {
		return ctx, func() {}
	}

	ctx, cancel := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for retry.Sleep(ctx, recoveryPollInterval) {
			if releases && platform.IsReleaseRequested(r.node.Store().Path()) {
				cancel(errRelease)
			} else if r.confirmedDamage() != nil && r.o.Guard.wants(r.currentConfig()) {
				cancel(errRecover)
			}
		}
	}()

	return ctx, func() {
		cancel(nil)
		<-ended
	}
}

// recoveryReasons reports an automatic recovery within the last day. If the log is damaged now, it
// also reports what prevents an automatic recovery.
func (r *Runner) recoveryReasons(context.Context) (list []node.Reason) {
	c := r.currentConfig()
	if !c.recovers() {
		return nil
	}

	last := readRecovery(c.Dir)
	old := filepath.Join(filepath.Dir(r.node.Store().Path()), last.File)
	if last.isRecent() && platform.Exists(old) {
		list = append(list, health.LogRecovered.ReasonSince(health.DatabaseStage, last.At,
			"the log was damaged, so a new one has continued from the application's rows; events may have been sent again, and only the old log has the posted events and the history",
			"check the disk; this warning ends after a day, or when you move or delete "+human.Printable(c.Redact(old))))
	}

	if r.confirmedDamage() == nil {
		return list
	}
	if why := c.needsPerson(); why != "" {
		list = append(list, health.SettingSuspicious.Reason("on_damage", notByItself+why, health.AdviceDamaged))
	}
	return list
}
