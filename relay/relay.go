package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/observe"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Relay follows the log and publishes it to a stream.
type Relay struct {
	db   *store.DB
	log  *outbox.Log
	pub  Publisher
	opts Options
	rows rows

	tracer *observe.Tracer // nil: no spans

	// Used only by the goroutine in Run:
	owner    bool // the cursor is claimed, with token
	token    int64
	progress           // its cursor is the end of the stream
	unsaved  time.Time // since when that is ahead of the stored cursor, zero if it is not
	certain  bool      // the stream ends at cursor; false after every doubt
	sureAt   time.Time // when that was last seen
	failed   int       // tries in a row
	sent     time.Time // when the last window was

	// About a stream that others can reach; see identity.go and foreign_stream.go.
	mark         string        // of this run, "" if the stream bears none
	claimed      bool          // the stream has its settings and the mark
	risk         string        // why it has no mark
	operatorWait *operatorWait // nil unless a person must decide

	// About events that cannot be published; see park.go, blame.go and retry.go.
	parked   parked.Queue
	blame    blame
	lookAt   time.Time // when to look for parked events that are due
	searchAt time.Time // when to check for changes by other processes
	draining bool      // Run ends: nothing is tried again

	recheck chan struct{} // capacity 1: a caller asks for a reconcile
	status  atomic.Pointer[Status]
	outage  retry.Outage // of the broker or the database
	latency *observe.Histogram
}

// Status is a snapshot of a relay's state, for operators and metrics.
type Status struct {
	// Position is how far the relay has read the log. Every event up to it is published,
	// skipped, or set aside for later.
	Position int64
	// StreamSeq is the sequence of the stream's last message.
	StreamSeq uint64
	// MovedAt is when Position last changed, or when Run began.
	MovedAt time.Time
	// OutageSince is when the current outage began, or zero if there is none.
	OutageSince time.Time
	// LastError is the latest error of the current outage.
	LastError string
	// NeedsPerson reports whether publishing is blocked until an operator acts. LastError
	// then says what the operator must decide.
	NeedsPerson bool
	// Risk says why other readers of the stream may miss messages, or is "" if there is no
	// such risk.
	Risk string
	// Reconciled counts how often the relay has compared the stream with the log, to
	// repair any difference.
	Reconciled int64
	// Advanced counts how often the relay found the stream ahead of its stored cursor,
	// and moved the cursor forward.
	Advanced int64
	// Rewound counts how often the relay found the stream's last messages missing, and
	// published them again.
	Rewound int64
	// Rebuilt counts how often the relay had to recreate the stream.
	Rebuilt int64
	// Parked is the number of events that the relay has set aside unpublished. It
	// includes events that only wait for an earlier event of their aggregate.
	Parked int
	// Refused counts the attempts that the broker has refused since New.
	Refused int64
	// Latency is a histogram of the seconds between the append of an event and the
	// broker's acknowledgement. It covers the events that this Relay has published.
	Latency observe.Snapshot
}

// count notes how stream and log were reconciled.
func (s *Status) count(a action) {
	s.Reconciled++
	switch a {
	case advance:
		s.Advanced++
	case rewind:
		s.Rewound++
	case rebuild:
		s.Rebuilt++
	}
}

// New returns a relay from log to pub. It does no I/O.
func New(db *store.DB, log *outbox.Log, pub Publisher, o Options) (*Relay, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	rows := ofStream
	if o.Upstream {
		rows = ofHeadquarters
	}
	r := &Relay{db: db, log: log, pub: pub, opts: o, rows: rows, parked: parked.Queue{Consumer: rows.queue, SkipDead: o.OnDead == Skip, Trusted: true},
		tracer: observe.NewTracer(o.TracerProvider, "outlog/relay"), latency: observe.Durations(), recheck: make(chan struct{}, 1)}
	r.status.Store(&Status{})
	return r, nil
}

// Status returns the relay's state. Safe from any goroutine.
func (r *Relay) Status() Status {
	s := *r.status.Load()
	s.Latency = r.latency.Snapshot()
	if since, err := r.outage.Last(); err != nil {
		s.OutageSince = since
		s.LastError = err.Error()
		s.NeedsPerson = needsPerson(err)
	}
	return s
}

// Run publishes events until ctx ends. It then publishes the rest of the log for up to
// Options.DrainTimeout, stores the cursor and returns nil. It returns ErrFenced if another
// owner has taken over the database.
//
// While the broker or the database is unavailable, Run backs off and tries again. After a
// publish with an unknown result, Run compares the stream with the log before it
// continues.
func (r *Relay) Run(ctx context.Context) error {
	r.owner = false
	r.certain = false
	r.draining = false
	wake, unsubscribe := r.db.Subscribe()
	defer unsubscribe()
	poll := time.NewTimer(r.opts.Poll)
	defer poll.Stop()
	for ctx.Err() == nil {
		select {
		case <-r.recheck:
			r.certain, r.operatorWait = false, nil
		default:
		}
		n, err := r.step(ctx)
		switch {
		case errors.Is(err, ErrFenced):
			return err
		case ctx.Err() != nil:
			continue // whatever failed, failed because of the stop
		case err != nil:
			r.backOff(ctx, r.trouble(err))
			continue
		}
		if !r.unanswered(ctx, n) {
			r.recovered()
		}
		if n > 0 {
			continue
		}
		// An idle relay still checks the stream, which may have been lost.
		recheck := r.sureAt.Add(r.idleCheckInterval())
		poll.Reset(max(0, r.saveIn(min(time.Until(recheck), time.Until(r.lookAt)))))
		select {
		case <-ctx.Done():
		case <-wake:
		case <-r.recheck:
			r.certain = false
		case <-poll.C:
			r.certain = r.certain && time.Now().Before(recheck)
		}
	}
	return r.drain(ctx)
}

// backOff waits before the next try. Recheck ends the wait of a site, which may last minutes.
func (r *Relay) backOff(ctx context.Context, d time.Duration) {
	if !r.opts.Upstream {
		retry.Pause(ctx, d)
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(d):
	case <-r.recheck:
		r.certain = false
	}
}

// recheckPolls is after how many polls an idle relay looks whether the stream
// is still there.
const recheckPolls = 5

// externalFactor multiplies that time for an external server, whose connection may be metered.
const externalFactor = 60

// heartbeat is after how many polls an idle relay asks headquarters.
const heartbeat = 60

// idleCheckInterval returns the time between an idle relay's checks of the stream.
func (r *Relay) idleCheckInterval() time.Duration {
	switch {
	case r.opts.Upstream: // headquarters learns from it that this node runs
		return heartbeat * r.opts.Poll
	case r.opts.External:
		return externalFactor * recheckPolls * r.opts.Poll
	}
	return recheckPolls * r.opts.Poll
}

// step publishes one window: the log's next events, and parked ones that are due. It
// returns how many events it got further with.
func (r *Relay) step(ctx context.Context) (int, error) {
	if f := r.blame.guilty; f.event != nil {
		if err := r.fail(ctx, f.event, f.err, true); err != nil {
			return 0, err
		}
		r.blame.guilty = failure{}
	}
	if r.saveIn(time.Hour) <= 0 {
		if err := r.save(ctx); err != nil {
			return 0, err
		}
	}
	if err := r.reconcileIfUnsure(ctx); err != nil {
		return 0, err
	}
	page, next, err := r.nextWindow(ctx)
	if err != nil {
		return 0, err
	}
	if n := len(page); n > r.opts.WindowRows/2 {
		defer r.log.ReadAhead(ctx, page[n-1].Position, r.opts.WindowRows)()
	}
	late, err := r.due(ctx)
	if err != nil {
		return 0, err
	}
	if len(late) > 0 && r.blame.failed(next) { // nothing after it would be stored
		page, next = nil, nil
	}
	window := append(next, late...)
	n := 0
	if len(window) > 0 {
		n, err = r.append(ctx, window)
	}
	r.passed(page, window[:n], next)
	if err == nil {
		return len(page) + len(late), nil
	}
	if n == len(window) {
		return 0, err
	}
	e, wasParked := &window[n].Record, window[n].late
	switch {
	case isRefused(err):
		return n + 1, r.fail(ctx, e, err, wasParked)
	case wasParked && ctx.Err() == nil && errors.Is(err, ErrOutage):
		if err := r.postpone(ctx, e, parked.Wait{State: parked.Delayed, For: r.retryIn(r.failed + 1), Reason: err.Error(), Cause: parked.Outage}); err != nil {
			return 0, err
		}
		if r.blame.alone {
			return n + 1, nil // no outage yet; the stream is looked at before anything else is sent
		}
	}
	return n, fmt.Errorf("publish after position %d: %w", r.cursor.Position, err)
}

// reconcileIfUnsure makes sure that the stream ends at the cursor, if that is in doubt. Its first call claims
// the cursor.
func (r *Relay) reconcileIfUnsure(ctx context.Context) error {
	if r.certain {
		return nil
	}
	if err := r.save(ctx); err != nil {
		return err
	}
	if !r.owner {
		if err := r.claim(ctx); err != nil {
			return err
		}
	}
	if err := r.align(ctx); err != nil {
		r.blame.dropEvidence()
		return err
	}
	r.certain, r.sureAt = true, time.Now()
	return nil
}

// nextWindow reads the page after the cursor, and returns it with the events to publish. The
// rest of it is parked when it returns.
func (r *Relay) nextWindow(ctx context.Context) (page []outbox.Record, entries []entry, err error) {
	read := r.log.Read
	if r.blame.flows { // after a failure, blame must see all events that wait
		read = r.log.Follow
	}
	page, err = read(ctx, r.cursor.Position, outbox.Page{Rows: r.opts.WindowRows, Bytes: r.opts.WindowBytes})
	if err != nil {
		return nil, nil, err
	}
	if len(page) == 0 {
		return nil, nil, nil
	}
	entries, asides, err := r.sift(ctx, page)
	if err != nil {
		return nil, nil, err
	}
	if !r.blame.blocksOthers(entries) {
		return page, entries, r.setAside(ctx, asides)
	}
	if err := r.parkBlocker(ctx, &entries[0].Record); err != nil {
		return nil, nil, err
	}
	return r.nextWindow(ctx)
}

// append sends events for the end of the stream. It does not move the cursor.
func (r *Relay) append(ctx context.Context, events []entry) (int, error) {
	msgs := make([]Message, len(events))
	prev, through := r.cursor.EventPosition, int64(0)
	for i := range events {
		msgs[i] = Message{LogID: r.log.ID(), Prev: prev, Record: events[i].Record}
		prev = events[i].Position
		through = max(through, prev) // parked ones come in any order
	}
	// Events that other readers have seen must not vanish from the log in a power loss.
	if !r.opts.Private {
		if err := r.db.Durable(through); err != nil {
			return 0, err
		}
	}
	if err := r.hook("relay.before-publish"); err != nil {
		return 0, err
	}
	r.sent = time.Now()
	n, err := r.publish(ctx, msgs)
	r.traceStored(ctx, events[:n], r.cursor.StreamSeq)
	now := r.db.Now()
	for i := range events[:n] {
		r.latency.Observe(int64(now.Sub(events[i].DueAt())))
	}
	if r.certain = err == nil; r.certain {
		r.sureAt = time.Now()
	}
	if ctx.Err() != nil {
		r.blame.dropEvidence() // a stop is no event's failure
	} else {
		r.blame.noteAppend(events, n, err)
	}
	herr := r.hook("relay.after-publish")
	if herr == nil && r.opts.Private { // else a checkpoint has it all to do, while others commit
		herr = r.db.Durable(through)
	}
	if herr != nil {
		r.certain = false
		return 0, herr
	}
	return n, err
}

// publish sends messages up to the first event that has changed on the disk, and refuses that one.
func (r *Relay) publish(ctx context.Context, msgs []Message) (n int, err error) {
	changed := slices.IndexFunc(msgs, func(m Message) bool { return m.Record.RawHeaders == damage.Changed })
	if changed < 0 {
		return r.pub.Append(ctx, r.cursor.StreamSeq, msgs)
	}
	if changed > 0 {
		n, err = r.pub.Append(ctx, r.cursor.StreamSeq, msgs[:changed])
	}
	if err != nil {
		return n, err
	}
	return n, &RefusedError{Position: msgs[changed].Record.Position, Reason: damage.ErrChanged.Error()}
}

// drain publishes the rest of the log and stores the cursor.
func (r *Relay) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.opts.DrainTimeout)
	defer cancel()
	r.draining = true
	n, err := 1, error(nil)
	for n > 0 && err == nil {
		n, err = r.step(ctx)
	}
	if err != nil {
		r.opts.Logger.Warn("stopped before the whole log was published; the rest follows at the next start",
			"position", r.cursor.Position, "error", err)
	}
	if err := r.save(ctx); err != nil {
		r.opts.Logger.Warn("cursor not stored; the next start finds it on the stream", "error", err)
	}
	return nil
}

// trouble notes a failed try, logs the start of an outage, and returns how
// long to wait.
func (r *Relay) trouble(err error) time.Duration {
	r.failed++
	if r.failed == 1 && errors.Is(err, ErrConflict) {
		return 0 // reconcile at once, but not in a tight loop
	}
	_, before := r.outage.Last()
	if begins := r.outage.Fail(err); needsPerson(err) && !needsPerson(before) {
		r.opts.Logger.Error("relay is blocked until an operator reconciles the stream", "position", r.cursor.Position, "error", err)
	} else if begins {
		r.opts.Logger.Warn("relay is blocked", "position", r.cursor.Position, "error", err)
	}
	return retry.Jitter(20*time.Millisecond, r.opts.BackoffMax, r.failed)
}

// unanswered reports whether the broker still owes an answer for the event that got none
// last: a refusal of another event, or nothing to send, does not end an outage. n is how
// many events the last step got further with.
func (r *Relay) unanswered(ctx context.Context, n int) bool {
	e := r.blame.last.event
	if e == nil || !r.outage.Lasts() {
		return false
	}
	if n > 0 {
		return true
	}
	waits, err := r.parked.Get(ctx, r.db.Reader(), e.EventID) // unless a person discarded it
	return err != nil || len(waits) > 0
}

// recovered logs the end of an outage.
func (r *Relay) recovered() {
	r.failed = 0
	if after, was := r.outage.End(); was {
		r.opts.Logger.Info("relay resumed", "position", r.cursor.Position, "held_up_for", after)
	}
}

func (r *Relay) setCursor(c Cursor) {
	r.cursor = c
	r.update(func(s *Status) {
		if s.Position != c.Position || s.MovedAt.IsZero() {
			s.MovedAt = time.Now()
		}
		s.Position, s.StreamSeq = c.Position, c.StreamSeq
	})
}

// update changes the status. Only the goroutine in Run does.
func (r *Relay) update(fn func(*Status)) {
	s := *r.status.Load()
	fn(&s)
	r.status.Store(&s)
}

func (r *Relay) hook(point string) error { return platform.Failpoint(r.opts.Failpoint, point) }
