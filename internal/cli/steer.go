package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"time"

	"outlog/internal/admin"
	"outlog/internal/engine/health"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// asUser returns a context whose actions the history attributes to the user of this process,
// or to the user who ran sudo.
func asUser(ctx context.Context) context.Context {
	name := "uid " + strconv.Itoa(os.Getuid())
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	return parked.WithActor(ctx, cmp.Or(os.Getenv("SUDO_USER"), name))
}

// tellWhyUnchanged prints why an action found nothing to change. For one event it also names
// the command that would send it.
func tellWhyUnchanged(ctx context.Context, db *store.DB, out output, dir string, s admin.Selector) error {
	why, err := admin.WhyUnchanged(ctx, db, s)
	if err != nil {
		return err
	}
	fmt.Fprintln(out.Err, "outlog: nothing changed:", inDir(printable(why), dir))
	x, err := admin.ExplainEvent(ctx, db, s.EventID)
	if err != nil { // the selection is not one event of the log
		return nil
	}
	for _, f := range x.Consumers {
		if s.Consumer != "" && s.Consumer != f.Name {
			continue
		}
		var command string
		if p := f.Parked; p != nil && (p.State == parked.Dead || f.Failing && p.NextAttemptAt != nil) {
			command = fmt.Sprintf("`outlog dead redrive %s --consumer %s` sends it now", x.EventID, shellWord(f.Name))
		} else if resendable, _ := admin.Resendable(ctx, db.Reader(), f.Name); resendable && f.Finished() {
			command = fmt.Sprintf("`outlog consumers resend %s %s` sends it again", shellWord(f.Name), x.EventID)
		}
		if command != "" {
			fmt.Fprintln(out.Err, "outlog:", inDir(command, dir))
		}
	}
	return nil
}

// tellIfIdle prints which consumers ("": any) have due events but are paused or not running.
func tellIfIdle(ctx context.Context, db *store.DB, out output, dir, name string) error {
	s, err := admin.ReadStatus(ctx, db)
	for _, c := range s.Consumers {
		switch {
		case name != "" && c.Name != name, c.Retrying == 0:
		case c.Paused:
			fmt.Fprintln(out.Err, inDir(fmt.Sprintf("outlog: %s is paused, so nothing is sent before `outlog consumers resume %s`", printable(c.Name), shellWord(c.Name)), dir))
		case !c.Running:
			fmt.Fprintf(out.Err, "outlog: %s is not running, so nothing is sent before its next start\n", printable(c.Name))
		}
	}
	return err
}

type consumersResendCmd struct {
	consumerFlags
	EventID string `arg:"" name:"event-id" help:"Id of the event, its beginning, or the application's own id."`
	Reason  string `placeholder:"TEXT" help:"Why; the history shows it."`
}

// resentDocument is the output of consumers resend and replay.
type resentDocument struct {
	Consumer string `json:"consumer"`
	Selected int    `json:"selected"`
	Resent   int    `json:"resent"`
	Skipped  int    `json:"skipped,omitempty"` // of the selected events, those that when has skipped
}

// Run sends one event again.
func (c *consumersResendCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	id, err := admin.OneEventID(ctx, db, c.EventID)
	if err != nil {
		return err
	}
	done, err := admin.Resend(asUser(ctx), db, c.Name, id, c.Reason)
	n := 0
	if done {
		n, err = 1, tellIfIdle(ctx, db, c.notes(out), c.Dir, c.Name)
	} else if err == nil {
		err = tellWhyUnchanged(ctx, db, c.notes(out), c.Dir, admin.Selector{EventID: id, Consumer: c.Name})
	}
	if err != nil {
		return err
	}
	return c.say(out.Out, resentDocument{Consumer: c.Name, Selected: n, Resent: n}, "%d resent\n", n)
}

type consumersReplayCmd struct {
	consumerFlags
	Since  sinceArg `required:"" placeholder:"TIME" help:"Events appended then or later: 2026-12-01, '2026-12-01 03:10' (UTC), or 2h for two hours ago."`
	Until  sinceArg `placeholder:"TIME" help:"Only events appended up to then."`
	Yes    bool     `help:"Send them. Without this flag they are only counted."`
	Reason string   `placeholder:"TEXT" help:"Why; the history shows it."`
}

// Run counts the delivered events of a period, or sends them again.
func (c *consumersReplayCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	r := admin.Replay{Consumer: c.Name, Since: time.Time(c.Since), Until: time.Time(c.Until)}
	if r.Shown, err = r.Preview(ctx, db); err != nil {
		return err
	}
	result := resentDocument{Consumer: c.Name, Selected: r.Shown.Len(), Skipped: r.Shown.Skipped}
	switch {
	case result.Selected == 0:
		return c.say(out.Out, result, "nothing to replay: the log has no event of that period that was delivered to %s\n", c.Name)
	case !c.Yes && result.Skipped > 0:
		return c.say(out.Out, result, "%s and %s since %s would be offered to %s again, and sent if `when` passes them; add --yes to replay them\n",
			health.Count(int64(result.Selected-result.Skipped), "delivered event", "delivered events"), health.Count(int64(result.Skipped), "skipped event", "skipped events"), second(r.Since), c.Name)
	case !c.Yes:
		return c.say(out.Out, result, "%s since %s would be sent to %s again; add --yes to send them\n",
			health.Count(int64(result.Selected), "delivered event", "delivered events"), second(r.Since), c.Name)
	}
	if result.Resent, err = r.Run(asUser(ctx), db, c.Reason); err != nil {
		return fmt.Errorf("after %d of %d events: %w", result.Resent, result.Selected, err)
	}
	if err := tellIfIdle(ctx, db, c.notes(out), c.Dir, c.Name); err != nil {
		return err
	}
	if result.Skipped > 0 {
		return c.say(out.Out, result, "%d offered again, of which `when` had skipped %d; it decides again for each\n", result.Resent, result.Skipped)
	}
	return c.say(out.Out, result, "%d resent\n", result.Resent)
}
