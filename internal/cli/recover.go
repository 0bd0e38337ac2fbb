package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/maintenance/health"
	"outlog/internal/service/check"
	runner "outlog/internal/service/run"
	"outlog/internal/source/intake"
	"outlog/store"
)

type recoverCmd struct {
	replacing
	Force bool   `help:"Replace the log although it passes the checks, which cannot find every changed bit."`
	From  string `enum:"beginning,now," default:"" placeholder:"beginning|now" help:"Choose where to begin in a table whose rows the log does not know, as run --from does. With now, the rows from before the application's start are skipped."`
}

// releaseTimeout is how long a running service may take to release its log.
const releaseTime = 2 * time.Minute

// recoveredDocument is the output of --json.
type recoveredDocument struct {
	Damage string `json:"damage,omitempty"`  // It is empty if the log is intact.
	OldLog string `json:"old_log,omitempty"` // The new path of the damaged file.
	From   string `json:"from,omitempty"`
}

// Run checks the log. If it is damaged, Run moves it aside after a confirmation, so that the
// next start creates a new log. An intact log is kept, unless --force is set.
func (c *recoverCmd) Run(ctx context.Context, out output, service *runner.Config) error {
	database := c.log().Database()
	examined := platform.FileID(database)
	if !platform.Exists(database) && runner.IsRecovering(c.folder()) {
		return c.keepSetAside(ctx, out, service)
	}
	if !platform.Exists(database) && runner.AwaitsRestore(c.folder()) {
		return c.replaceLost(ctx, out, service)
	}

	found, err := c.examine(ctx, out)
	if err != nil {
		return err
	}
	if found == nil && c.Force {
		found = errors.New("it passes the checks, but --force was given")
	}
	if found == nil {
		return c.keepSound(ctx, out, service)
	}

	why := strings.Join(strings.Fields(found.Error()), " ")
	stakes := runner.ReadStakes(database)
	if more := c.holdsMore(ctx, service, stakes); more != "" {
		return fmt.Errorf("%s is damaged (%s), but it %s; keep a copy of it, and restore a backup: docs/reference/backup.md", database, why, more)
	}
	if err := c.mayOwn(); err != nil {
		return adviseIfBusy(err, "its log is damaged, so stop it, and run this command again")
	}

	fmt.Fprintf(out.Err, "%s is damaged: %s\n", human.Printable(hideVariables(service, database)), human.Printable(why))
	c.printRepeats(ctx, out.Err, service, stakes)
	printOnlyInOldLog(out.Err, service, stakes)
	if !c.confirmed(ctx, out, "Set the log aside?") {
		return errors.New("nothing was changed; --yes sets the log aside without asking")
	}

	var aside string
	err = c.owning(ctx, out, func(lock *platform.Lock) (err error) {
		if platform.FileID(database) != examined {
			return errors.New("the log was replaced in the meantime, so nothing was changed")
		}
		if aside, err = runner.SetLogAside(lock, c.folder()); err != nil {
			return err
		}
		if c.From == "" {
			return nil
		}
		return runner.ChooseFrom(ctx, service, c.folder(), c.From)
	})
	if err != nil {
		return err
	}

	aside = hideVariables(service, aside)
	document := recoveredDocument{Damage: why, OldLog: aside, From: c.From}
	return c.say(out.Out, document, "The damaged log is now %s, and the signing secrets are kept.\n%s\n", human.Printable(aside), nextStart)
}

const nextStart = "An outlog that waits continues by itself. Otherwise start it as usual; it needs no --from."

func (c *recoverCmd) folder() string { return c.log().Options().Dir }

// replaceLostLog handles a log that has disappeared. It lets the service create a new log
// instead of waiting for a backup to be restored.
func (c *recoverCmd) replaceLost(ctx context.Context, out output, service *runner.Config) error {
	fmt.Fprintln(out.Err, "The log has disappeared, and outlog waits for a backup.")
	c.printRepeats(ctx, out.Err, service, nil)
	printOnlyInOldLog(out.Err, service, nil)
	fmt.Fprintln(out.Err, "Generated signing secrets change, unless their files are still there.")
	if !c.confirmed(ctx, out, "Begin a new log?") {
		return errors.New("nothing was changed; --yes begins a new log without asking")
	}

	if platform.Exists(c.log().Database()) {
		return errors.New("a log has appeared in the meantime, so nothing was changed")
	}
	if err := runner.AllowNewLog(c.folder(), c.From); err != nil {
		return err
	}
	return c.say(out.Out, recoveredDocument{From: c.From}, "outlog begins a new log within seconds.\n")
}

// updatePendingRecovery handles a second `outlog recover` before the service has created the
// new log. The user can still change --from.
func (c *recoverCmd) keepSetAside(ctx context.Context, out output, service *runner.Config) error {
	if c.From != "" {
		if err := runner.ChooseFrom(ctx, service, c.folder(), c.From); err != nil {
			return err
		}
	}
	return c.say(out.Out, recoveredDocument{From: c.From}, "The damaged log is set aside already.\n%s\n", nextStart)
}

// keepIntactLog removes the damage marker of a log that has passed the checks, and stores
// --from for the next start.
func (c *recoverCmd) keepSound(ctx context.Context, out output, service *runner.Config) error {
	const sound = "The log is sound, so it stays as it is.\n"
	if err := damage.RemoveMarker(c.log().Database()); err != nil {
		return err
	}

	if c.From == "" {
		next := "If outlog asks where to begin, add --from."
		if waiting := runner.WhyWaiting(c.folder()); waiting != nil {
			next = human.Printable(waiting.Detail)
		}
		return c.say(out.Out, recoveredDocument{}, sound+"%s\n", next)
	}

	if more, _ := c.moreThanEvents(ctx); more == holdsOwnData || c.folder() == "" {
		return fmt.Errorf("%s is not a log of outlog run, so --from does not apply", c.log().Database())
	}
	if err := c.mayOwn(); err != nil {
		return adviseIfBusy(err, "it has begun already, so there is nothing to choose")
	}
	err := c.owning(ctx, out, func(*platform.Lock) error { return runner.ChooseFrom(ctx, service, c.folder(), c.From) })
	if err != nil {
		return err
	}

	effect := "all their rows are delivered"
	if c.From == intake.Now {
		effect = "the rows from before the application's start are skipped"
	}
	return c.say(out.Out, recoveredDocument{From: c.From}, sound+"If there are tables that it does not know, %s.\n%s\n", effect, nextStart)
}

// checkLockAvailable returns a *platform.OwnedError if a running service owns the log and
// cannot release it on request.
func (c *recoverCmd) mayOwn() error {
	owner, owned, err := platform.OwnerOf(c.log().Database())
	if owned && owner.Address != "" && !runner.CanRelease(c.folder()) {
		return &platform.OwnedError{Path: c.log().Database(), Owner: owner}
	}
	return err
}

// withLock calls fn while holding the log's lock. It first asks the owner to release the lock,
// which a service does if it runs an application (`outlog run -- COMMAND`).
func (c *recoverCmd) owning(ctx context.Context, out output, f func(*platform.Lock) error) error {
	database := c.log().Database()
	withdrawRequest := platform.RequestRelease(database)
	defer withdrawRequest()

	waiting, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	bar := newSpinner(out.Err, "waiting for the service")
	lock, err := platform.WaitToOwn(waiting, database)
	bar.Finish()
	if errors.Is(err, context.DeadlineExceeded) {
		lock, err = platform.Own(database) // Try once more, to get an error that names the owner.
	}
	if err != nil {
		return adviseIfBusy(err, "stop it, and run this command again")
	}

	return errors.Join(f(lock), lock.Release())
}

// findDamage runs the checks of `outlog verify`. damageErr is the first failure that requires a
// new log, or nil. err is set if the checks could not be run.
func (c *recoverCmd) examine(ctx context.Context, out output) (found, err error) {
	bar := newSpinner(out.Err, "checking the database")
	results, err := verifyDatabase(ctx, c.dataDir)
	bar.Finish()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}

	if whole, ok := errors.AsType[*runner.DamagedError](err); ok {
		return whole.Found, nil
	}
	wasNeverALog := errors.Is(err, store.ErrForeign) || !platform.Exists(c.log().Database())
	if wasNeverALog {
		return nil, err
	}
	if found := health.AsDamage(err); found != nil {
		return found, nil
	}
	if err != nil {
		return nil, err
	}

	db, err := c.log().OpenReader(ctx)
	if err != nil {
		return nil, err
	}
	defer db.Close()

	for _, r := range results {
		if r.OK {
			continue
		}
		if admin.NeedsRecovery(ctx, db, r) {
			return errors.New(r.Detail), ctx.Err()
		}
		out.note(c.Dir, "`outlog verify` has a finding that requires no new log: "+human.Printable(r.Detail))
	}
	return nil, nil
}

// describeOtherDataIfDamaged is like describeOtherData, but the log may be unreadable. So it
// also consults the settings and the files next to the log. config and preconditions may be
// nil.
func (c *recoverCmd) holdsMore(ctx context.Context, service *runner.Config, stakes *runner.Stakes) string {
	dir := c.folder()
	more, err := c.moreThanEvents(ctx)
	if more != "" {
		return more
	}

	isUnreadable := err != nil
	mayBelongToOtherProgram := dir == "" || (isUnreadable && !runner.HasRunIn(dir))
	if mayBelongToOtherProgram {
		return holdsOwnData
	}

	wasHeadquarters := stakes != nil && stakes.Headquarters
	isHeadquarters := service != nil && (service.Collects || service.Hub != "")
	if wasHeadquarters || isHeadquarters {
		return holdsSites
	}
	return ""
}

// printRedeliveries prints which rows a new log will deliver, possibly for the second time.
// config and preconditions may be nil.
func (c *recoverCmd) printRepeats(ctx context.Context, w io.Writer, service *runner.Config, stakes *runner.Stakes) {
	if c.From == intake.Now {
		fmt.Fprintln(w, "With --from now, a new log SKIPS the rows from before the application's start, also the undelivered ones.")
		return
	}

	fmt.Fprintln(w, "A new log sends every row that is still in an outbox table to all targets, with the same event ids:")
	if service != nil {
		printRows(ctx, w, service)
	}
	fmt.Fprintln(w, "  also those that a target has had or that were discarded, if they are not deleted yet")
	if stakes == nil || stakes.Kept {
		fmt.Fprintln(w, "  ALL delivered rows of a table that keeps them; delete those first if the receivers must not get them again")
	}
	if stakes == nil || stakes.Skipped {
		fmt.Fprintln(w, "  the rows that --from now has SKIPPED; delete those first if the receivers must not get them")
	}
}

// printOutboxRowCounts prints how many rows each of the application's outbox tables has.
func printRows(ctx context.Context, w io.Writer, service *runner.Config) {
	for _, path := range service.Files() {
		// An unreadable file is skipped here. The next start reports it.
		first, _ := check.FirstRows(ctx, service.Config, path)
		if len(first.Rows) == 0 {
			continue
		}

		rows := human.Count(int64(len(first.Rows)), "row", "rows")
		if first.HasMore() {
			rows = "up to " + human.Count(first.Last-first.Rows[0].Number+1, "row", "rows")
		}
		fmt.Fprintf(w, "  %s of %s\n", rows, human.Printable(service.Redact(path)))
	}
	if service.Pattern != nil {
		fmt.Fprintln(w, "  the rows of all tenants' files; move copies and backups out of the pattern first")
	}
}

// printRecoveryLosses prints what a new log will lack. config and preconditions may be nil.
func printOnlyInOldLog(w io.Writer, service *runner.Config, stakes *runner.Stakes) {
	fmt.Fprintln(w, "Only the old file has:")
	fmt.Fprintln(w, "  posted events, and others without a row; those that are undelivered will not be sent")
	if service == nil || len(service.Capture) > 0 {
		fmt.Fprintln(w, "  the undelivered and the unread changes of captured tables; `outlog capture resend TABLE` then sends the present rows, but no deletions")
	}

	if stakes == nil {
		fmt.Fprintln(w, "  pauses: every target starts sending")
	} else {
		for _, name := range stakes.Paused {
			fmt.Fprintf(w, "  the pause of %s, which starts sending\n", human.Printable(name))
		}
	}
	fmt.Fprintln(w, "  the history of deliveries and incidents")
	fmt.Fprintln(w, "Positions and aggregate versions begin again at 1.")
}
