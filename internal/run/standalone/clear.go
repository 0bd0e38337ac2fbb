package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/fleet/headquarters"
	runner "outlog/internal/run"
	"outlog/store"
)

// replaceLogFlags has the flags and the shared steps of clear and recover, which both replace
// the log with a new one.
type replaceLogFlags struct {
	cli.DataDir
	cli.JSONFlag
	Yes bool `help:"Do not ask for a confirmation."`
}

// confirm reports whether the user agrees, either with --yes or at a prompt. With --json there
// is no prompt.
func (c *replaceLogFlags) confirm(ctx context.Context, out cli.Output, question string) bool {
	return c.Yes || (!c.JSON && cli.PromptYesNo(ctx, out.Err, question))
}

// describeOtherData returns cli.HoldsOwnData or holdsSites if the database has data that a new log
// would lose, besides events and their deliveries. Otherwise it returns "".
func (c *replaceLogFlags) describeOtherData(ctx context.Context) (string, error) {
	db, err := c.Log().OpenAnyVersion(ctx)
	if err != nil {
		return "", err
	}
	defer db.Close()

	prog, err := cli.ProgramOf(ctx, db)
	if err != nil {
		return "", err
	}
	if !prog.IsRun || prog.CheckUsableByRun(c.Dir) != nil {
		return cli.HoldsOwnData, nil
	}

	isHeadquarters, err := headquarters.IsHeadquarters(ctx, db.Reader())
	if isHeadquarters {
		return holdsSites, nil
	}
	return "", err
}

// holdsSites is a reason not to replace a log, like cli.HoldsOwnData.
const holdsSites = "also holds the tokens and cursors of a fleet's sites"

type clearCmd struct{ replaceLogFlags }

// Run deletes the log after a confirmation. It holds the log's lock from counting the events
// until the deletion, so that the user confirms exactly what is lost.
func (c *clearCmd) Run(ctx context.Context, out cli.Output) error {
	otherData, err := c.describeOtherData(ctx)
	if err != nil {
		return err
	}
	if otherData != "" {
		return fmt.Errorf("%s %s; if you do not need that, delete it yourself", c.Log().Database(), otherData)
	}

	lock, err := platform.Own(c.Log().Database())
	if err != nil {
		return err
	}
	defer lock.Release()

	loss, err := c.countLoss(ctx)
	if err != nil {
		return err
	}

	c.printLoss(out.Err, loss)
	if !c.confirm(ctx, out, "Delete the log?") {
		return errors.New("nothing was deleted; --yes deletes the log without asking")
	}

	if err := runner.DeleteLog(lock, c.Log().Database(), c.Log().Stream()); err != nil {
		return err
	}
	return c.Showf(out.Out, loss, "The log is deleted, and the signing secrets are kept.\n")
}

// countLoss counts only the events of a log that is not migrated yet, and leaves Loss.Undelivered nil.
func (c *clearCmd) countLoss(ctx context.Context) (loss admin.Loss, err error) {
	db, err := c.Log().OpenReader(ctx)
	isOlder := errors.Is(err, store.ErrOlder)
	if isOlder {
		db, err = c.Log().OpenAnyVersion(ctx)
	}
	if err != nil {
		return loss, err
	}

	if isOlder {
		err = db.Reader().QueryRowContext(ctx, `SELECT count(*) FROM outbox`).Scan(&loss.Events)
	} else {
		loss, err = admin.CountLoss(ctx, db)
	}
	return loss, errors.Join(err, db.Close())
}

func (c *clearCmd) printLoss(w io.Writer, loss admin.Loss) {
	fmt.Fprintf(w, "The log in %s has %s. Deleting it loses:\n",
		human.Printable(c.Log().Folder()), human.Count(loss.Events, "event", "events"))
	if loss.Undelivered == nil {
		fmt.Fprintln(w, "  all that is undelivered, which only the previous version can count until the log is migrated")
		return
	}

	printUndelivered := func(n int64, suffix string) {
		fmt.Fprintf(w, "  %s %s\n", human.Count(n, "undelivered event", "undelivered events"), suffix)
	}

	for _, name := range slices.Sorted(maps.Keys(loss.Undelivered)) {
		printUndelivered(loss.Undelivered[name], "for "+human.Printable(name))
	}
	if len(loss.Undelivered) == 0 {
		printUndelivered(loss.Events, "without a target")
	}
	if loss.Unconfirmed > 0 {
		printUndelivered(loss.Unconfirmed, "for headquarters")
	}
	if loss.InvalidRows > 0 {
		fmt.Fprintf(w, "  %s\n", human.Count(loss.InvalidRows, "invalid row", "invalid rows"))
	}
	if loss.CapturedTables > 0 {
		fmt.Fprintf(w, "  the held deletions and the unread changes of %s\n",
			human.Count(loss.CapturedTables, "captured table", "captured tables"))
	}

	fmt.Fprintln(w, "Rows that are still in an outbox table are imported and delivered again at the next start; "+
		"with more than 100, that start asks where to begin.")
}
