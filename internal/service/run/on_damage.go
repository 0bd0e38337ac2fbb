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

// recovers reports whether on_damage is recover.
func (c *Config) recovers() bool { return c.OnDamage == "recover" }

// checkOnDamage refuses a recovery without a person where the log holds more than the rows do.
func (c *Config) checkOnDamage() error {
	var loses string
	switch {
	case !c.recovers():
		return nil
	case len(c.Capture) > 0:
		loses = "the changes of captured tables"
	case c.Pattern != nil:
		loses = "what tells tenants from their copies"
	case c.IsSite() || c.Collects || c.Hub != "":
		loses = "the cursors of a fleet"
	case len(c.Databases) == 0:
		loses = "every event, because there is no application's file"
	default:
		return nil
	}
	return c.Errorf("on_damage", "a new log would lose %s, so a person has to decide; remove this setting, and use `outlog recover`", loses)
}

// recoverEvery is the least time between two recoveries without a person. Health warns for that long.
const recoverEvery = 24 * time.Hour

// isRecent reports whether outlog has recovered by itself within recoverEvery.
func (r recovery) isRecent() bool { return r.ByItself && time.Since(r.At).Abs() < recoverEvery }

// needsPerson says why the service must not recover by itself, or returns "".
func (c *Config) needsPerson() string {
	s := ReadStakes(logIn(c.Dir))
	switch {
	case readRecovery(c.Dir).isRecent():
		return "it has done so within the last day"
	case s == nil:
		return "it is unknown whether rows were skipped or a target was paused"
	case s.Headquarters:
		return "the log has the tokens and cursors of a fleet's sites"
	case s.Skipped:
		return "rows that --from now has skipped would be delivered"
	case s.Kept || (c.RemoveRows != nil && !*c.RemoveRows):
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

// ErrStartAgain is returned by Guard.After when the caller should repeat the start.
var ErrStartAgain = errors.New("it has made way for a recovery")

// Guard carries out on_damage for the successive runs of one process. The zero value is ready.
type Guard struct {
	notBefore time.Time // of the next try, after one has failed
}

// wants reports whether a damaged log should be set aside now.
func (g *Guard) wants(c *Config) bool {
	return c.recovers() && time.Now().After(g.notBefore) && c.needsPerson() == ""
}

const (
	// briefLook bounds the search for damage behind an error that does not suggest any.
	briefLook = 5 * time.Second
	// secondLook is the pause before the last check of a recovery.
	secondLook = 2 * time.Second
)

// After takes the error with which a start or a run has ended, once the Runner is closed. If the cause is a
// damaged log, it recovers or says so.
func (g *Guard) After(ctx context.Context, c *Config, log *slog.Logger, err error) error {
	if errors.Is(err, errRecover) { // the service continues, with a new log or with its old one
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

// damageBehind examines the log after an error, because a damaged page can cause almost any.
func damageBehind(ctx context.Context, dir string, err error) (found error) {
	otherCause := errors.Is(err, ErrTakeOver) || errors.Is(err, platform.ErrOwned) || len(settings.Errors(err)) > 0
	if err == nil || otherCause || !HasRunIn(dir) {
		return nil
	}
	if !sqlcode.IsDamaged(err) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, briefLook)
		defer cancel()
	}
	found, _ = examine(ctx, dir) // the caller reports the first error
	return found
}

// try reports whether the log is sound now, or set aside. Otherwise the next try waits for an hour.
func (g *Guard) try(ctx context.Context, c *Config, log *slog.Logger) bool {
	err := recoverIfDamaged(ctx, c.Dir, log)
	if err != nil {
		g.notBefore = time.Now().Add(time.Hour)
		log.Error("could not recover from the damaged log", "error", err, "advice", health.AdviceDamaged)
	}
	return err == nil
}

// recoverIfDamaged sets the log aside if it is still damaged after a moment. It fails while the disk refuses to
// read the file, because SQLite reports that as damage too, and the disk may work again.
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

// readThrough reads those files to their ends that exist. The process must not have them open as a
// database, because closing a file releases its locks on some systems.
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

// These errors end a run so that Guard.After or `outlog recover` can recover.
var (
	errRecover = errors.New("the service has stopped for a recovery")
	errRelease = errors.New("the service has stopped for a command")
)

func isForRecovery(err error) bool { return errors.Is(err, errRecover) || errors.Is(err, errRelease) }

// confirmedDamage returns why the node has found its log damaged, or nil.
func (r *Runner) confirmedDamage() error {
	note := damage.ReadMarker(r.node.Store().Path())
	if note == nil || !note.Confirmed {
		return nil
	}
	return damaged(r.currentConfig().Dir, damage.Errorf("%s", note.Reason))
}

// untilRecovery returns a context that ends with one of those causes when the service should stop for a
// recovery. The caller must call stop.
func (r *Runner) untilRecovery(ctx context.Context) (_ context.Context, stop func()) {
	releases := r.o.Application != nil // its user cannot stop outlog alone
	if r.o.Guard == nil || (!r.config.recovers() && !releases) {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for retry.Sleep(ctx, 2*time.Second) {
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

// recoveryReasons reports a recovery of the last day, and why there is none.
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
