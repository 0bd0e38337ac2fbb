package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli/terminal"
	"outlog/internal/fleet/headquarters"
	runner "outlog/internal/service/run"
)

type clearCmd struct {
	dataDir
	jsonFlag
	Yes bool `help:"Do not ask for a confirmation."`
}

// Run owns the directory from the count to the deletion, so that the user confirms what is really lost.
func (c *clearCmd) Run(ctx context.Context, out output) error {
	if err := c.mayClear(ctx); err != nil {
		return err
	}
	lock, err := platform.Own(c.log().Database())
	if err != nil {
		return err
	}
	defer lock.Release()
	db, err := c.log().OpenReader(ctx)
	if err != nil {
		return err
	}
	loss, err := admin.CountLoss(ctx, db)
	if err = errors.Join(err, db.Close()); err != nil {
		return err
	}
	c.printLoss(out.Err, loss)
	if !c.Yes && (c.JSON || !confirm(ctx, out.Err, "Delete the log?")) {
		return errors.New("nothing was deleted; --yes deletes the log without asking")
	}
	if err := runner.DeleteLog(lock, c.log().Database(), c.log().Stream()); err != nil {
		return err
	}
	return c.say(out.Out, loss, "The log is deleted, and the signing secrets are kept.\n")
}

// mayClear refuses a database that holds more than events and their deliveries.
func (c *clearCmd) mayClear(ctx context.Context) error {
	db, err := c.log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	prog, err := programOf(ctx, db)
	if err != nil {
		return err
	}
	if !prog.HasTargets || prog.MayRun(c.Dir) != nil {
		return fmt.Errorf("%s is not a log of outlog run, and may hold a program's own data; if you do not need that, delete it yourself", db.Path())
	}
	collects, err := headquarters.Collects(ctx, db.Reader())
	if collects {
		return fmt.Errorf("%s also holds the tokens and cursors of a fleet's sites; if you do not need those, delete it yourself", db.Path())
	}
	return err
}

func (c *clearCmd) printLoss(w io.Writer, l admin.Loss) {
	fmt.Fprintf(w, "The log in %s has %s. Deleting it loses:\n", human.Printable(c.log().Folder()), human.Count(l.Events, "event", "events"))
	line := func(n int64, of string) {
		fmt.Fprintf(w, "  %s %s\n", human.Count(n, "undelivered event", "undelivered events"), of)
	}
	for _, name := range slices.Sorted(maps.Keys(l.Undelivered)) {
		line(l.Undelivered[name], "for "+human.Printable(name))
	}
	if len(l.Undelivered) == 0 {
		line(l.Events, "without a target")
	}
	if l.Unconfirmed > 0 {
		line(l.Unconfirmed, "for headquarters")
	}
	if l.InvalidRows > 0 {
		fmt.Fprintf(w, "  %s\n", human.Count(l.InvalidRows, "invalid row", "invalid rows"))
	}
	if l.Copies > 0 {
		fmt.Fprintf(w, "  the held deletions and the unread changes of %s\n", human.Count(l.Copies, "captured table", "captured tables"))
	}
	fmt.Fprintln(w, "Rows that are still in an outbox table are imported and delivered again at the next start; with more than 100, that start asks where to begin.")
}

// confirm asks a question, and reports whether a person at a terminal has answered yes.
func confirm(ctx context.Context, w io.Writer, question string) bool {
	if !terminal.Is(os.Stdin) {
		return false
	}
	fmt.Fprint(w, question, " [y/N] ")
	answers := make(chan string, 1)
	go func() { // not awaited: Ctrl-C does not end a read
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		answers <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case answer := <-answers:
		return answer == "y" || answer == "yes"
	case <-ctx.Done():
		return false
	}
}
