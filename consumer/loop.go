package consumer

import (
	"context"
	"errors"
	"slices"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// loop waits for a reason to look at the log, and applies what there is. While the source
// is up, it says when to look. The consumer also looks by itself, at the log and at what
// other programs ask of it: every Options.Poll, or every idlePace once nothing is committed
// to the database, until the next commit.
func (c *Consumer) loop(ctx context.Context, deliveries <-chan []Delivery) error {
	appended, unsubscribe := c.db.Subscribe()
	defer unsubscribe()
	committed, unsubscribeAll := c.db.SubscribeAll()
	defer unsubscribeAll()
	look, idle := time.NewTimer(0), false
	defer look.Stop()
	timer := time.NewTimer(0) // of parked events and pauses
	defer timer.Stop()
	for {
		in := deliveries
		wake := appended
		stirred := committed
		if len(c.waiting) >= fetchMax {
			in = nil
		}
		if !c.sourceDown.Lasts() || !c.routes.hasApply {
			wake = nil
		}
		if !idle {
			stirred = nil
		}
		timer.Reset(c.untilDue())
		select {
		case <-ctx.Done():
			return nil
		case ds := <-in:
			if !c.receive(ctx, ds) {
				continue
			}
		case <-wake:
		case <-c.nudged: // the event after an effect may be due
			_ = c.findNextDue(ctx) // tick says what is wrong
		case <-timer.C:
			_ = c.findNextDue(ctx)
		case <-stirred: // perhaps by another program, whose commit is noticed late
			idle = false
			look.Reset(c.opts.Poll / 2)
			continue
		case <-look.C:
			select {
			case <-committed:
				idle = false
			default:
				idle = c.isIdle()
			}
			look.Reset(c.opts.Poll)
			if idle {
				look.Reset(idlePace)
			}
			if err := c.tick(ctx); err != nil {
				return err
			}
		}
		if ctx.Err() != nil {
			return nil
		}
		if err := c.catchUp(ctx); err != nil {
			return err
		}
	}
}

// idlePace is how often a consumer looks by itself while nothing is committed.
const idlePace = time.Minute

// isIdle reports whether only a commit can give the consumer anything to do: there is no
// trouble, and no parked event, which a step of the clock may make due.
func (c *Consumer) isIdle() bool {
	return !c.unseen.Lasts() && !c.unserved.Lasts() && c.nextDue.IsZero() && !c.pace.Probing()
}

// untilDue returns how long it takes until a parked event is due, or until a back-off
// allows the next call.
func (c *Consumer) untilDue() time.Duration {
	if d := c.pace.Left(time.Now()); d > 0 {
		return d
	}
	if !c.backoffUntil.IsZero() {
		return time.Until(c.backoffUntil)
	}
	if c.nextDue.IsZero() || c.state.paused || !c.routes.hasApply {
		return time.Hour
	}
	return c.nextDue.Sub(c.db.Now())
}

// tick looks for what other programs have done to the consumer: requests, a
// pause or its end, and parked events made due. It only reads, unless there is
// something to repair; after an error it tries again at the next tick.
func (c *Consumer) tick(ctx context.Context) error {
	c.ticked = time.Now()
	if _, err := c.serveRequest(ctx); err != nil {
		return err
	}
	if err := c.reload(ctx); errors.Is(err, ErrRemoved) {
		return err
	}
	err := c.rescheduleOrphans(ctx)
	if err == nil && time.Since(c.rescheduled) >= reschedulePolls*c.opts.Poll {
		if err = c.queue.Reschedule(ctx, c.db); err == nil {
			c.rescheduled = time.Now()
		}
	}
	c.unseen.Report(ctx, c.opts.Logger, errors.Join(err, c.findNextDue(ctx)),
		"could not check parked events, trying again", "parked events are checked again")
	return nil
}

// rescheduleOrphans makes the running rows of Apply events due that this run has not marked: the batch that
// wrote them was committed although it reported an error.
func (c *Consumer) rescheduleOrphans(ctx context.Context) error {
	if !c.routes.hasApply {
		return nil
	}
	running, err := c.queue.Running(ctx, c.db.Reader())
	running = slices.DeleteFunc(running, func(i parked.Item) bool { return slices.Contains(c.marked, i.EventID) })
	if err != nil {
		return err
	}
	if len(running) == 0 {
		return nil
	}
	return c.db.Update(ctx, func(tx *store.Tx) error {
		for _, i := range running {
			if err := c.queue.PutBack(ctx, tx, i.EventID); err != nil && !errors.Is(err, parked.ErrNotRunning) {
				return err
			}
		}
		return nil
	})
}

// reschedulePolls is after how many polls a consumer looks whether the clock was set back:
// that reads the times of all parked events.
const reschedulePolls = 5

// findNextDue finds out when the next parked event is due.
func (c *Consumer) findNextDue(ctx context.Context) error {
	due, err := c.queue.NextDue(ctx, c.db.Reader())
	if err == nil {
		c.nextDue = due
	}
	return err
}

// catchUp applies batch after batch until the cursor has reached the log's end and no parked
// event is due; and acks what that finishes. When it has to stop before that (a pause or a
// back-off), the end of the cause wakes the loop.
func (c *Consumer) catchUp(ctx context.Context) error {
	for ctx.Err() == nil && c.routes.hasApply { // else the dispatcher does all the work
		c.backoffUntil = time.Time{}
		if left := c.pace.Left(time.Now()); left > 0 {
			c.backoffUntil = time.Now().Add(left)
			return nil
		}
		if time.Since(c.ticked) >= c.opts.Poll { // requests do not wait for the log's end
			if err := c.tick(ctx); err != nil {
				return err
			}
		}
		if c.state.paused {
			return nil
		}
		again, err := c.step(ctx)
		switch {
		case errors.Is(err, errChanged):
			err = c.reload(ctx)
			again = err == nil
		case errors.Is(err, errInterrupted):
			c.awaitChange(ctx)
			again, err = true, nil
		case errors.Is(err, ErrStuck):
			return err
		}
		if errors.Is(err, ErrRemoved) {
			return err
		}
		if err != nil && ctx.Err() == nil {
			retry.Pause(ctx, c.inTrouble(err))
		}
		if err == nil && !again {
			return nil
		}
	}
	return nil
}

// step runs the next batch, then a suspect if nothing else is due, and reports whether
// another step should follow at once.
func (c *Consumer) step(ctx context.Context) (again bool, err error) {
	if woken, err := c.journal.WakeRecovered(ctx); err != nil {
		return false, err
	} else if woken {
		_ = c.findNextDue(ctx) // tick says what is wrong
	}
	again, done, err := c.next(ctx)
	if err != nil {
		return again, err
	}
	if done {
		return c.runSuspect(ctx)
	}
	return again, err
}

// plan decides what the next batch may do. During a back-off, probes alternate between a parked
// event and the log's next one.
func (c *Consumer) plan(ctx context.Context) (p plan, err error) {
	p = plan{mark: c.mark, skipParked: c.logsTurn, probe: c.pace.Probing()}
	if p.probe {
		p.skipParked = c.pace.Newest()
	}
	if len(c.marked) > 0 {
		p.marked = c.marked[0]
		return p, nil
	}
	p.page, err = c.nextPage(ctx, c.opts.BatchRows)
	p.skipParked = p.skipParked && len(p.page) > 0
	return p, err
}

// next runs the next batch. done: all that is due has had its turn, but for suspects.
func (c *Consumer) next(ctx context.Context) (again, done bool, err error) {
	p, err := c.plan(ctx)
	if err != nil {
		return false, false, err
	}
	single := p.marked != ""
	if !single && len(p.page) == 0 && !c.dueNow() {
		c.noteCaughtUp()
		return false, false, nil
	}
	if n := len(p.page); n > c.opts.BatchRows/2 {
		defer c.log.ReadAhead(ctx, p.page[n-1].Position, c.opts.BatchRows)()
	}
	from := c.state.position
	did, err := c.batch(ctx, p)
	if err != nil {
		return false, false, err
	}
	c.committed(did)
	if did.paused {
		return false, false, nil
	}
	if len(c.marked) > 0 {
		c.marked = c.marked[1:]
	}
	if p.mark {
		c.mark, c.marked = false, did.marked
		if err := c.hook("consumer.after-mark"); err != nil {
			return false, false, err
		}
	}
	if c.hook("consumer.after-commit") != nil {
		return false, false, nil
	}
	c.acknowledge(from, p.page[:did.rows], false)
	switch {
	case did.rows > 0 || single || len(c.marked) > 0:
		return true, false, nil
	case len(p.page) > 0: // parked events took the time; or there is an outage
		return did.done > 0, false, nil
	}
	// A failing event may be due again at once, and must not keep the suspects waiting.
	return false, did.done == 0 || did.again, nil
}

// nextPage reads up to limit events after the cursor.
func (c *Consumer) nextPage(ctx context.Context, limit int) ([]outbox.Record, error) {
	page, err := c.log.Follow(ctx, c.state.position, outbox.Page{Rows: limit, Bytes: maxPageBytes})
	if err != nil {
		return nil, err
	}
	if len(page) == 0 {
		return nil, nil
	}
	corrected, err := c.queue.Corrected(ctx, c.db.Reader(), page[0].Position, page[len(page)-1].Position)
	if len(corrected) > 0 { // only after a reset
		page = slices.Clone(page) // other readers share it
		for i := range page {
			if payload, ok := corrected[page[i].Position]; ok {
				page[i].Payload = payload
			}
		}
	}
	return page, err
}

// noteCaughtUp notes that the cursor is at the end of the log and no parked event is due.
func (c *Consumer) noteCaughtUp() {
	if c.trouble.Lasts() { // of a look at the log: no batch will say that it is over
		c.setState(c.state)
	}
	c.acknowledge(c.state.position, nil, true)
	if c.nextDue.IsZero() {
		c.pace.Idle(time.Now())
		c.reportPace()
	}
	c.mark = false
}

// dueNow reports whether a parked event is due.
func (c *Consumer) dueNow() bool {
	return !c.nextDue.IsZero() && !c.nextDue.After(c.db.Now())
}
