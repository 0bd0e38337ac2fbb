package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	runner "outlog/internal/run"
	"outlog/internal/run/check"
	"outlog/internal/run/installation"
	"outlog/internal/run/intake"
)

type recoverCmd struct {
	replaceLogFlags
	Force bool   `help:"Replace the log even if it passes the checks, which cannot detect all corruption."`
	From  string `enum:"beginning,now," default:"" placeholder:"beginning|now" help:"Where to start in an outbox table that the log has not read before, as with run --from. With now, rows written before the application started are skipped."`
}

// releaseTimeout is how long a running service may take to release its log.
const releaseTimeout = 2 * time.Minute

// Run checks the log. If it is damaged, Run moves it aside after a confirmation, so that the
// next start creates a new log. An intact log is kept, unless --force is set.
func (c *recoverCmd) Run(ctx context.Context, out cli.Output, config *runner.Config) error {
	database := c.Log().Database()
	checkedFileID := platform.FileID(database)
	if !platform.Exists(database) && runner.IsRecovering(c.folder()) {
		return c.updatePendingRecovery(ctx, out, config)
	}
	if !platform.Exists(database) && runner.AwaitsRestore(c.folder()) {
		return c.replaceLostLog(ctx, out, config)
	}

	damageErr, err := c.FindDamage(ctx, out)
	if err != nil {
		return err
	}
	if damageErr == nil {
		if !c.Force {
			return c.keepIntactLog(ctx, out, config)
		}
		damageErr = errors.New("it passes the checks, but --force was given")
	}

	damageText := strings.Join(strings.Fields(damageErr.Error()), " ")
	preconditions := runner.ReadPreconditions(database)
	if otherData := c.describeOtherDataIfDamaged(ctx, config, preconditions); otherData != "" {
		return cli.RefuseRecovery(database, damageErr, otherData)
	}
	if err := c.checkLockAvailable(); err != nil {
		return cli.AdviseIfLocked(err, "its log is damaged, so stop it, and run this command again")
	}

	fmt.Fprintf(out.Err, "%s is damaged: %s\n", human.Printable(installation.Describe(config).Redact(database)), human.Printable(damageText))
	c.printRedeliveries(ctx, out.Err, config, preconditions)
	printRecoveryLosses(out.Err, config, preconditions)
	if !c.confirm(ctx, out, "Set the log aside?") {
		return errors.New("nothing was changed; --yes sets the log aside without asking")
	}

	var oldLogPath string
	err = c.withLock(ctx, out, func(lock *platform.Lock) (err error) {
		if platform.FileID(database) != checkedFileID {
			return errors.New("the log was replaced in the meantime, so nothing was changed")
		}
		if oldLogPath, err = runner.QuarantineLog(lock, c.folder()); err != nil {
			return err
		}
		if c.From == "" {
			return nil
		}
		return runner.ChooseFrom(ctx, config, c.folder(), c.From)
	})
	if err != nil {
		return err
	}

	oldLogPath = installation.Describe(config).Redact(oldLogPath)
	document := cli.RecoveredDocument{Damage: damageText, OldLog: oldLogPath, From: c.From}
	return c.Showf(out.Out, document, "The damaged log is now %s, and the signing secrets are kept.\n%s\n",
		human.Printable(oldLogPath), nextStartAdvice)
}

const nextStartAdvice = "If outlog is waiting, it continues by itself. Otherwise start it as usual; it needs no --from."

func (c *recoverCmd) folder() string { return c.Log().Options().Dir }

// replaceLostLog handles a log that has disappeared. It lets the service create a new log
// instead of waiting for a backup to be restored.
func (c *recoverCmd) replaceLostLog(ctx context.Context, out cli.Output, config *runner.Config) error {
	fmt.Fprintln(out.Err, "The log has disappeared, and outlog waits for a backup.")
	c.printRedeliveries(ctx, out.Err, config, nil)
	printRecoveryLosses(out.Err, config, nil)
	fmt.Fprintln(out.Err, "Generated signing secrets change, unless their files are still there.")
	if !c.confirm(ctx, out, "Begin a new log?") {
		return errors.New("nothing was changed; --yes begins a new log without asking")
	}

	if platform.Exists(c.Log().Database()) {
		return errors.New("a log has appeared in the meantime, so nothing was changed")
	}
	if err := runner.AllowNewLog(c.folder(), c.From); err != nil {
		return err
	}
	return c.Showf(out.Out, cli.RecoveredDocument{From: c.From}, "outlog begins a new log within seconds.\n")
}

// updatePendingRecovery handles a second `outlog recover` before the service has created the
// new log. The user can still change --from.
func (c *recoverCmd) updatePendingRecovery(ctx context.Context, out cli.Output, config *runner.Config) error {
	if c.From != "" {
		if err := runner.ChooseFrom(ctx, config, c.folder(), c.From); err != nil {
			return err
		}
	}
	return c.Showf(out.Out, cli.RecoveredDocument{From: c.From}, "The damaged log is set aside already.\n%s\n",
		nextStartAdvice)
}

// keepIntactLog removes the damage marker of a log that has passed the checks, and stores
// --from for the next start.
func (c *recoverCmd) keepIntactLog(ctx context.Context, out cli.Output, config *runner.Config) error {
	if err := damage.RemoveMarker(c.Log().Database()); err != nil {
		return err
	}

	if c.From == "" {
		if cli.BelongsToGoProgram(ctx, c.Log()) {
			return c.Showf(out.Out, cli.RecoveredDocument{}, cli.IntactLogText)
		}

		advice := "If outlog asks where to begin, add --from."
		if waiting := runner.WhyWaiting(c.folder()); waiting != nil {
			advice = human.Printable(waiting.Detail)
		}
		return c.Showf(out.Out, cli.RecoveredDocument{}, cli.IntactLogText+"%s\n", advice)
	}

	if otherData, _ := c.describeOtherData(ctx); otherData == cli.HoldsOwnData || c.folder() == "" {
		return fmt.Errorf("%s is not a log of outlog run, so --from does not apply", c.Log().Database())
	}
	if err := c.checkLockAvailable(); err != nil {
		return cli.AdviseIfLocked(err, "it has already started, so --from no longer applies")
	}
	err := c.withLock(ctx, out, func(*platform.Lock) error { return runner.ChooseFrom(ctx, config, c.folder(), c.From) })
	if err != nil {
		return err
	}

	effect := "all their rows are delivered"
	if c.From == intake.Now {
		effect = "the rows from before the application's start are skipped"
	}
	return c.Showf(out.Out, cli.RecoveredDocument{From: c.From}, cli.IntactLogText+
		"If there are outbox tables that it has not read before, %s.\n%s\n", effect, nextStartAdvice)
}

// checkLockAvailable returns a *platform.OwnedError if a running service owns the log and
// cannot release it on request.
func (c *recoverCmd) checkLockAvailable() error {
	owner, owned, err := platform.OwnerOf(c.Log().Database())
	if owned && owner.Address != "" && !runner.ReleasesOnRequest(c.folder()) {
		return &platform.OwnedError{Path: c.Log().Database(), Owner: owner}
	}
	return err
}

// withLock calls fn while holding the log's lock. It first asks the owner to release the lock,
// which a service does if it runs an application (`outlog run -- COMMAND`).
func (c *recoverCmd) withLock(ctx context.Context, out cli.Output, fn func(*platform.Lock) error) error {
	database := c.Log().Database()
	withdrawRequest := platform.RequestRelease(database)
	defer withdrawRequest()

	waitCtx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	bar := terminal.NewSpinner(out.Err, "waiting for the service")
	lock, err := platform.WaitToOwn(waitCtx, database)
	bar.Finish()
	if errors.Is(err, context.DeadlineExceeded) {
		lock, err = platform.Own(database) // Try once more, to get an error that names the owner.
	}
	if err != nil {
		return cli.AdviseIfLocked(err, "stop it, and run this command again")
	}

	return errors.Join(fn(lock), lock.Release())
}

// describeOtherDataIfDamaged is like describeOtherData, but the log may be unreadable. So it
// also consults the settings and the files next to the log. config and preconditions may be
// nil.
func (c *recoverCmd) describeOtherDataIfDamaged(
	ctx context.Context, config *runner.Config, preconditions *runner.RecoveryPreconditions,
) string {
	dir := c.folder()
	otherData, err := c.describeOtherData(ctx)
	if otherData != "" {
		return otherData
	}

	isUnreadable := err != nil
	mayBelongToOtherProgram := dir == "" || (isUnreadable && !runner.HasRunIn(dir))
	if mayBelongToOtherProgram {
		return cli.HoldsOwnData
	}

	wasHeadquarters := preconditions != nil && preconditions.IsHeadquarters
	isHeadquarters := config != nil && (config.Collects || config.Hub != "")
	if wasHeadquarters || isHeadquarters {
		return holdsSites
	}
	return ""
}

// printRedeliveries prints which rows a new log will deliver, possibly for the second time.
// config and preconditions may be nil.
func (c *recoverCmd) printRedeliveries(
	ctx context.Context, w io.Writer, config *runner.Config, preconditions *runner.RecoveryPreconditions,
) {
	if c.From == intake.Now {
		fmt.Fprintln(w, "With --from now, a new log SKIPS the rows from before the application's start, "+
			"including the undelivered ones.")
		return
	}

	fmt.Fprintln(w, "A new log sends every row that is still in an outbox table to all targets, with the same event ids:")
	if config != nil {
		printOutboxRowCounts(ctx, w, config)
	}
	fmt.Fprintln(w, "  including rows that were already delivered or discarded, but are not deleted yet")
	if preconditions == nil || preconditions.KeepsRows {
		fmt.Fprintln(w, "  ALL delivered rows of a table that keeps them; "+
			"delete those first if the receivers must not get them again")
	}
	if preconditions == nil || preconditions.HasSkippedRows {
		fmt.Fprintln(w, "  the rows that --from now has SKIPPED; delete those first if the receivers must not get them")
	}
}

// printOutboxRowCounts prints how many rows each of the application's outbox tables has.
func printOutboxRowCounts(ctx context.Context, w io.Writer, config *runner.Config) {
	for _, path := range config.Files() {
		// An unreadable file is skipped here. The next start reports it.
		batch, _ := check.FirstRows(ctx, config.Config, path)
		if len(batch.Rows) == 0 {
			continue
		}

		rows := human.Count(int64(len(batch.Rows)), "row", "rows")
		if batch.HasMore() {
			rows = "up to " + human.Count(batch.Last-batch.Rows[0].Number+1, "row", "rows")
		}
		fmt.Fprintf(w, "  %s of %s\n", rows, human.Printable(config.Redact(path)))
	}
	if config.Pattern != nil {
		fmt.Fprintln(w, "  the rows of all tenants' files; move copies and backups out of the pattern first")
	}
}

// printRecoveryLosses prints what a new log will lack. config and preconditions may be nil.
func printRecoveryLosses(w io.Writer, config *runner.Config, preconditions *runner.RecoveryPreconditions) {
	fmt.Fprintln(w, "Only the old file has:")
	fmt.Fprintln(w, "  posted events, and others without a row; those that are undelivered will not be sent")
	if config == nil || len(config.Capture) > 0 {
		fmt.Fprintln(w, "  the undelivered and the unread changes of captured tables; "+
			"`outlog capture resend TABLE` then sends the present rows, but no deletions")
	}

	if preconditions == nil {
		fmt.Fprintln(w, "  pauses: every target starts sending")
	} else {
		for _, name := range preconditions.PausedTargets {
			fmt.Fprintf(w, "  the pause of %s, which starts sending\n", human.Printable(name))
		}
	}
	fmt.Fprintln(w, "  the history of deliveries and incidents")
	fmt.Fprintln(w, "Positions and aggregate versions begin again at 1.")
}
