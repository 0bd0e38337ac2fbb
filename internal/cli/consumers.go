package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/platform"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/health"
	"outlog/node"
	"outlog/store"
)

// consumersCmd is about the consumers of a log.
type consumersCmd struct {
	List   consumersListCmd   `cmd:"" default:"withargs" help:"List the consumers, with their parked events."`
	Pause  consumersPauseCmd  `cmd:"" help:"Stop a consumer after the batch it is in."`
	Resume consumersResumeCmd `cmd:"" help:"Resume a target or consumer, and send the events that wait for a retry now."`
	Resend consumersResendCmd `cmd:"" help:"Send one delivered event to a target again."`
	Replay consumersReplayCmd `cmd:"" help:"Send the events delivered to a target since a time again. It shows the count first."`
	Reset  consumersResetCmd  `cmd:"" help:"Move a consumer to another position. A target gets every later event again; a Go consumer first runs its Clear function."`
	Remove consumersRemoveCmd `cmd:"" help:"Delete an unused consumer, so that it no longer blocks pruning. If it runs again, it repeats its effects."`
}

type consumersListCmd struct {
	dataDir
	jsonFlag
}

// Run prints the consumers.
func (c *consumersListCmd) Run(ctx context.Context, out output) error {
	db, err := c.openReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	s, err := admin.ReadStatus(ctx, db)
	if err == nil {
		err = s.AddRecent(ctx, db.Reader())
	}
	if err != nil {
		return err
	}
	return show(out.Out, c.JSON, s.Consumers, printConsumers)
}

func printConsumers(w io.Writer, list []health.Consumer) error {
	t := newList(w)
	fmt.Fprintln(t, "NAME\tPOSITION\tBEHIND\tOLDEST\tSTATE\tDEAD\tRETRYING\tBLOCKED\tDELAYED\tON DEAD\tGENERATION\tSKIPPED")
	for _, c := range list {
		skipped := make([]string, len(c.Skipped))
		for i, r := range c.Skipped {
			skipped[i] = strings.TrimSuffix(fmt.Sprintf("%d-%d:%s", r.After+1, r.Through, printable(r.Type)), ":")
		}
		if r := c.Recent; r != nil && r.Skipped > 0 {
			skipped = append(skipped, fmt.Sprintf("%d of the latest %d by when", r.Skipped, r.Skipped+r.Delivered))
		}
		fmt.Fprintf(t, "%s\t%d\t%d\t%s\t%s\t%d\t%d\t%d\t%d\t%s\t%d\t%s\n", printable(c.Name), c.Position, c.LagEvents, oldestText(c.Backlog),
			c.State(), c.Dead, c.Retrying+c.Executing, c.Blocked, c.Delayed, c.OnDead, c.Generation, strings.Join(skipped, " "))
	}
	return t.Flush()
}

// oldestText is the age of the first event after a cursor.
func oldestText(b delivery.Backlog) string {
	if b.LagEvents == 0 {
		return "-"
	}
	return ageText(time.Duration(b.LagSeconds * float64(time.Second)))
}

// consumerFlags are those of all commands that change a consumer.
type consumerFlags struct {
	dataDir
	jsonFlag
	Name string `arg:"" predictor:"consumer" help:"Name of the consumer."`
}

type consumersPauseCmd struct {
	consumerFlags
	Reason string `placeholder:"TEXT" help:"Why; status shows it."`
}

type consumersResumeCmd struct {
	consumerFlags
	Reason string `placeholder:"TEXT" help:"Why; the history shows it."`
}

// pausedDocument is the output of consumers pause and resume.
type pausedDocument struct {
	Consumer string `json:"consumer"`
	Paused   bool   `json:"paused"`
	Changed  bool   `json:"changed"`           // false: it was already in that state
	Retried  int    `json:"retried,omitempty"` // events that waited for a retry and are due now
}

// Run pauses a consumer.
func (c *consumersPauseCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	changed, err := admin.Pause(asUser(ctx), db, c.Name, c.Reason)
	if err != nil {
		return err
	}
	return c.say(out.Out, pausedDocument{c.Name, true, changed, 0}, "%s %s\n", c.Name, map[bool]string{true: "paused", false: "was paused already"}[changed])
}

// Run resumes a consumer, and makes its retries due.
func (c *consumersResumeCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	changed, retried, err := admin.Wake(asUser(ctx), db, c.Name, c.Reason)
	if err != nil {
		return err
	}
	if dead, err := admin.ListDead(ctx, db, c.Name, 1); err == nil && len(dead) > 0 {
		defer fmt.Fprintln(c.notes(out).Err, inDir(fmt.Sprintf("outlog: %s has dead events, which a resume does not send; `outlog dead redrive --consumer %s` does", printable(c.Name), shellWord(c.Name)), c.Dir))
	}
	what := map[bool]string{true: "resumed", false: "was not paused"}[changed]
	if retried > 0 {
		what += "; " + health.Count(int64(retried), "event is", "events are") + " retried now"
	} else if !changed {
		what += ", and no event is waiting for a retry"
	}
	return c.say(out.Out, pausedDocument{c.Name, false, changed, retried}, "%s %s\n", c.Name, what)
}

type consumersResetCmd struct {
	consumerFlags
	To            resetTarget   `required:"" placeholder:"POSITION" help:"beginning, now, or the position after which to continue."`
	Reason        string        `placeholder:"TEXT" help:"Why; the history shows it."`
	Force         bool          `help:"Reset even if the consumer appends events."`
	KeepDiscarded bool          `help:"Leave discarded events discarded; otherwise they are handled again."`
	Timeout       time.Duration `default:"30s" placeholder:"DURATION" help:"How long the program that runs the consumer may take (${default})."`
	NoWait        bool          `help:"Only leave the request: the program does it when it runs next."`
}

// resetTarget is where a consumer is reset to.
type resetTarget string

// UnmarshalText refuses an invalid target.
func (r *resetTarget) UnmarshalText(text []byte) error {
	*r = resetTarget(text)
	if *r == "beginning" || *r == "now" {
		return nil
	}
	if p, err := strconv.ParseInt(string(*r), 10, 64); err != nil || p < 0 {
		return fmt.Errorf(`%q is not "beginning", "now" or a position`, text)
	}
	return nil
}

func (c *consumersResetCmd) request() consumer.ResetRequest {
	return consumer.ResetRequest{To: string(c.To), Force: c.Force, KeepDiscarded: c.KeepDiscarded, Reason: c.Reason}
}

// requestedDocument is the output of consumers reset --no-wait.
type requestedDocument struct {
	Consumer  string `json:"consumer"`
	RequestID int64  `json:"request_id"`
}

// Run resets a consumer: the running owner does it, or this process for a
// moment.
func (c *consumersResetCmd) Run(ctx context.Context, out output) error {
	if c.NoWait {
		return c.leaveRequest(ctx, out)
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	bar := newSpinner(out.Err, "resetting")
	r, err := c.reset(asUser(ctx))
	bar.Finish()
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w; nothing was changed. Does the running program handle %s? --no-wait leaves the request for it. A reset also waits for running deliveries, and for the leases of workers", err, c.Name)
	}
	if err != nil {
		return err
	}
	leftOut := ""
	if r.To >= r.From {
		leftOut = "; " + health.Count(r.Skipped, "undelivered event was", "undelivered events were") + " skipped"
	}
	if r.To < r.From {
		leftOut = fmt.Sprintf("; it gets the events at positions %d to %d again", r.To+1, r.From)
	}
	return c.say(out.Out, r, "%s continues after position %d; it was at %d%s\n", r.Consumer, r.To, r.From, leftOut)
}

func (c *consumersResetCmd) leaveRequest(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	p, err := admin.RequestReset(asUser(ctx), db, c.Name, c.request())
	if err != nil {
		return err
	}
	return c.say(out.Out, requestedDocument{c.Name, p.ID}, "reset of %s requested\n", c.Name)
}

func (c *consumersResetCmd) reset(ctx context.Context) (r admin.ResetResult, err error) {
	_, held, err := platform.OwnerOf(c.database())
	if err != nil {
		return r, err
	}
	if !held {
		r, err = c.resetAsOwner(ctx)
		if _, taken := errors.AsType[*platform.HeldError](err); !taken { // by an owner that has started since
			return r, err
		}
	}
	db, err := c.openWriter(ctx)
	if err != nil {
		return r, err
	}
	defer db.Close()
	return admin.Reset(ctx, db, c.Name, c.request())
}

// resetAsOwner runs the one consumer, without a broker, until it is reset. The
// consumer may apply some events after the reset before it is stopped.
func (c *consumersResetCmd) resetAsOwner(ctx context.Context) (r admin.ResetResult, err error) {
	db, err := c.openWriter(ctx) // a missing directory must not be created
	if err != nil {
		return r, err
	}
	known := admin.CheckKnown(ctx, db.Reader(), c.Name)
	app, err := pluginOf(ctx, db)
	if err := errors.Join(known, err, db.Close()); err != nil {
		return r, err
	}
	options, builtIn := app.Consumer(c.Name)
	if !builtIn {
		return r, fmt.Errorf("no running program handles %s; start its program, or use --no-wait, which leaves the request for its next start", c.Name)
	}
	n, err := node.Open(ctx, node.Options{Dir: c.Dir, NoBroker: true, Migrations: []store.Migrations{app.Migrations}})
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, n.Close()) }()
	if err := n.Handle(options); err != nil {
		return r, err
	}
	pending, err := admin.RequestReset(ctx, n.Store(), c.Name, c.request()) // before the consumer starts, which may depend on it
	if err != nil {
		return r, err
	}
	running, stop := context.WithCancel(ctx)
	waiting, ended := context.WithCancelCause(ctx)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		ended(n.Run(running))
	}()
	defer func() { stop(); <-stopped }()
	r, err = pending.Wait(waiting)
	if why := context.Cause(waiting); err != nil && why != nil && why != waiting.Err() {
		return r, why // the node could not run
	}
	return r, err
}

type consumersRemoveCmd struct {
	consumerFlags
	Force bool `help:"Remove it even if it belongs to the example order service."`
}

// Run removes a consumer.
func (c *consumersRemoveCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	app, err := pluginOf(ctx, db)
	if err != nil {
		return err
	}
	if _, builtIn := app.Consumer(c.Name); builtIn && !c.Force {
		return fmt.Errorf("%[2]s has %[1]s: without its past it would repeat its effects, and fail; `outlog consumers reset %[1]s --to beginning` undoes them and starts over, --force removes it anyway", c.Name, app.Title)
	}
	r, err := admin.Remove(asUser(ctx), db, c.Name)
	if err != nil {
		return err
	}
	return c.say(out.Out, r, "%s removed; %s given up. If it runs again, it starts over and repeats its effects\n",
		r.Consumer, health.Count(r.Undelivered, "undelivered event was", "undelivered events were"))
}
