package dispatch

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// world is a window with a model of everything around it: the log, the tables, the tail and a receiver.
type world struct {
	t      *testing.T
	random *rand.Rand
	now    Now
	w      *window
	log    []outbox.Record // position n is at n-1

	cursor int64
	rows   map[int64]*row
	inbox  map[int64]bool
	tail   []done
	open   *checkpoint // taken, and not stored yet

	calls     []*call
	crowded   map[*call]bool  // another call was in flight with it
	poison    map[int64]bool  // the receiver refuses each call with such an event
	delivered map[int64]bool  // by the receiver's ledger
	blamed    map[int64]int64 // failures of each event alone, by that ledger
	down      bool            // every call meets an outage
	repeats   int
}

type row struct {
	state string
	Event
	due time.Time
}

func newWorld(t *testing.T, seed, history uint64) *world {
	start := time.Unix(1e9, 0)
	m := &world{t: t, random: rand.New(rand.NewPCG(seed, history)), now: Now{start, start}, rows: map[int64]*row{}, inbox: map[int64]bool{},
		crowded: map[*call]bool{}, poison: map[int64]bool{}, delivered: map[int64]bool{}, blamed: map[int64]int64{}}
	m.restart()
	return m
}

// TestWindowModel plays seeded random histories of results, checkpoints, pauses, new settings and
// kills, and checks each call and each checkpoint against the receiver's own ledger.
func TestWindowModel(t *testing.T) {
	seed := testkit.Seed(t)
	repeats := 0
	for history := range uint64(testkit.Sized(60, 400)) {
		m := newWorld(t, seed, history)
		for range 500 {
			m.step(true)
		}
		m.w.halt(false)
		for steps := 0; m.open != nil || m.cursor < int64(len(m.log)) || len(m.calls) > 0 || m.unfinished(); steps++ {
			require.Less(t, steps, 100_000, "history %d does not end", history)
			m.step(false)
		}
		for _, r := range m.log {
			require.True(t, m.inbox[r.Position] || m.poison[m.first(r.AggregateID)], "history %d: event %d was not delivered", history, r.Position)
			require.Equal(t, m.delivered[r.Position], m.inbox[r.Position])
		}
		require.Empty(t, m.w.lines)
		require.Zero(t, m.w.bytes)
		require.Zero(t, m.w.retries+m.w.unstored)
		repeats += m.repeats
	}
	require.Positive(t, repeats)
}

// TestRandomRefusalsAreNotRepeatedAtOnce: a receiver fails every call in the same way. Whatever the
// batches and aggregates are, either an event's back-off or the target's pace spaces the calls.
func TestRandomRefusalsAreNotRepeatedAtOnce(t *testing.T) {
	seed := testkit.Seed(t)
	refusals := slices.DeleteFunc(slices.Clone(troubles), func(r Result) bool { return r.postpones() || r.Verdict == Unsent })
	refusals = append(refusals, Result{Verdict: Refused, Code: 503})
	for history := range 30 * len(refusals) {
		m, r := newWorld(t, seed, uint64(history)), refusals[history%len(refusals)]
		s, aggregates := m.settings(), 1+m.random.IntN(12)
		s.BackoffMin, s.BackoffMax = 10*time.Second, time.Hour
		for i := range int64(1 + m.random.IntN(20)) {
			m.log = append(m.log, outbox.Record{Position: i + 1, EventID: fmt.Sprint(i + 1), AggregateID: fmt.Sprint(m.random.IntN(aggregates)), Payload: []byte("{}")})
		}
		m.w.configure(m.now.At, s)
		m.w.more = true
		calls := 0
		for range 1000 {
			m.now = Now{m.now.At.Add(4 * time.Millisecond), m.now.Stored.Add(4 * time.Millisecond)}
			m.w.tick(m.now, m.room())
			m.drive()
			if c := m.w.next(m.now); c != nil {
				calls++
				m.blamed[c.events[0].Position]++
				m.w.finish(m.now, c, r)
			}
		}
		const probes, tries = 15, 6 // in these 4 s: of an outage, and of a refused event whose wait doubles from 0.1 s
		require.Positive(t, calls)
		require.LessOrEqual(t, calls, max(2*len(m.log)+probes, len(m.log)+tries*probeAfterRefusals+probes), "history %d: %+v", history, r)
	}
}

func (m *world) settings() *Settings {
	s := &Settings{Receiver: "one", Bytes: CallBytes,
		Schedule: Schedule{MaxAttempts: 1000, BackoffMin: 10 * time.Millisecond, BackoffMax: time.Second,
			Concurrency: 1 + m.random.IntN(5), Batch: []int{1, 1, 8}[m.random.IntN(3)], Rate: Rate{PerSecond: []float64{0, 0, 50}[m.random.IntN(3)]}}}
	if m.random.IntN(5) == 0 {
		s.Room = func() int { return 2 }
	}
	return s
}

func (m *world) room() int {
	if m.w.Room != nil {
		return m.w.Room()
	}
	return math.MaxInt
}

// restart kills the process, and starts it again.
func (m *world) restart() {
	m.store(changes{done: m.tail, cursor: m.cursor})
	for _, r := range m.rows {
		if r.state == parked.Running {
			r.state, r.due = parked.Retrying, m.now.Stored
		}
	}
	m.calls, m.open, m.tail, m.w = nil, nil, nil, newWindow(m.settings())
	m.w.reset(m.cursor)
	for _, r := range m.log {
		m.next(r.AggregateID)
	}
	m.setDue()
}

func (m *world) step(trouble bool) {
	switch n := m.random.IntN(100); {
	case n < 10 && trouble:
		for range 1 + m.random.IntN(6) {
			position := int64(len(m.log) + 1)
			m.log = append(m.log, outbox.Record{Position: position, EventID: fmt.Sprint(position), AggregateID: fmt.Sprint(m.random.IntN(25)), Payload: []byte("{}"), CreatedAt: m.now.Stored})
			m.poison[position] = m.random.IntN(60) == 0
		}
		m.w.more = true
	case n < 11 && trouble:
		m.restart()
	case n < 13 && trouble:
		m.w.halt(m.random.IntN(3) == 0)
	case n < 14 && trouble:
		m.w.configure(m.now.At, m.settings())
	case n < 15 && trouble:
		m.down = !m.down
	case n < 16 && trouble:
		m.w.allowed = amounts{1 + m.random.IntN(9000), 1 + m.random.IntN(9000), 1 + m.random.IntN(9000)}
		m.w.beat = beat{m.now.At, time.Duration(m.random.IntN(3)) * time.Second}
	case n < 20 && trouble && m.down:
		m.now = Now{m.now.At.Add(longOutage), m.now.Stored.Add(longOutage)}
	case n < 55 && len(m.calls) > 0:
		m.answer(trouble)
	case n < 65:
		d := min(m.w.tick(m.now, m.room()), time.Duration(m.random.IntN(1500))*time.Millisecond)
		m.now = Now{m.now.At.Add(d), m.now.Stored.Add(d)}
	default:
		m.drive()
	}
	for c := m.w.next(m.now); c != nil; c = m.w.next(m.now) {
		m.begin(c)
	}
}

// first returns the position of an aggregate's first event that the receiver has not accepted.
func (m *world) first(aggregate string) int64 {
	return int64(1 + slices.IndexFunc(m.log, func(r outbox.Record) bool { return r.AggregateID == aggregate && !m.delivered[r.Position] }))
}

// begin checks a call against the receiver's ledger.
func (m *world) begin(c *call) {
	require.False(m.t, m.w.halted)
	require.Less(m.t, len(m.calls), m.w.Concurrency)
	require.LessOrEqual(m.t, len(c.events), m.w.Batch)
	for _, e := range c.events {
		require.Equal(m.t, m.first(e.AggregateID), e.Position, "it is not the first unfinished event of its aggregate")
		require.NotEmpty(m.t, e.Payload)
		require.True(m.t, !m.w.alone[e.EventID] || len(m.calls) == 0 && len(c.events) == 1, "a suspect of a shared failure has company")
		require.False(m.t, slices.ContainsFunc(m.calls, func(other *call) bool {
			return slices.ContainsFunc(other.events, func(o Event) bool { return o.AggregateID == e.AggregateID })
		}), "two calls of one aggregate")
		require.True(m.t, m.w.Room == nil || m.rows[e.Position].state == parked.Running, "a leased event has no row")
		m.delivered[e.Position] = true // for the next event of this call
	}
	for _, e := range c.events {
		delete(m.delivered, e.Position)
	}
	for _, l := range c.lines {
		require.Equal(m.t, c.events[0].FailedAt.IsZero(), l.entries[0].FailedAt.IsZero(), "a retry shares its call with an untried aggregate")
	}
	for _, other := range m.calls {
		m.crowded[c], m.crowded[other] = true, true
	}
	m.calls = append(m.calls, c)
}

var troubles = []Result{{Verdict: Failed}, {Verdict: Refused, Code: 429}, {Verdict: Failed, Shared: true}, {Verdict: Outage, Shared: true},
	{Verdict: Outage}, {Verdict: Throttled, After: time.Second}, {Verdict: Later}, {Verdict: Unsent}}

// answer ends a random call.
func (m *world) answer(trouble bool) {
	i := m.random.IntN(len(m.calls))
	c, r := m.calls[i], Result{Verdict: Delivered}
	m.calls = slices.Delete(m.calls, i, i+1)
	if trouble && m.random.IntN(4) == 0 {
		r = troubles[m.random.IntN(len(troubles))]
	}
	if trouble && m.down {
		r = Result{Verdict: Outage}
	}
	r.Taken = len(c.events) - m.random.IntN(len(c.events))*m.random.IntN(2)
	taken := c.events[:r.Taken]
	if r.OK() && slices.ContainsFunc(taken, func(e Event) bool { return m.poison[e.Position] }) {
		r.Verdict = Dead
	}
	for _, e := range taken {
		m.delivered[e.Position] = r.OK()
	}
	if !r.OK() && len(taken) == 1 && !(r.Shared && m.crowded[c]) {
		m.blamed[taken[0].Position]++
	}
	m.tail = append(m.tail, m.w.finish(m.now, c, r).done...)
}

// drive does the next half of a checkpoint, or reads a page.
func (m *world) drive() {
	w := m.w
	if p := m.open; p != nil {
		m.open, m.tail = nil, m.tail[len(p.done):]
		m.store(p.changes)
		claimed := m.claim(p)
		if w.committed(p.changes); p.probe && len(claimed) > 0 {
			w.pace.Probed(m.now.At, len(p.first) == 0)
		}
		for _, events := range claimed {
			if l := w.claim(events); w.epoch != p.epoch || w.pace.Probing() && !p.probe {
				w.release(l)
			}
		}
		m.setDue()
	} else if w.mayRepeat(m.now) && m.repeat() {
		return
	} else if wait, needed := w.untilCheckpoint(m.now, m.room()); needed && wait <= 0 {
		m.open = &checkpoint{claims: w.plan(m.now, m.room(), nil, nil), epoch: w.epoch}
		m.open.changes = w.take(m.now.At)
		return
	}
	if positions, _ := w.readable(); positions > 0 {
		page := m.log[w.read:min(int(w.read)+1+m.random.IntN(20), len(m.log))]
		var events []arrival
		for i, r := range page {
			if !m.inbox[r.Position] && m.rows[r.Position] == nil {
				events = append(events, arrival{&page[i], len(m.line(r.AggregateID)) > 0, r.Wait(m.now.Stored) > 0})
			}
		}
		w.more = len(page) > 0
		w.add(events, w.read+int64(len(page)))
	}
}

// repeat starts a repeat for the first row that is due after a failure, and reports whether it has.
func (m *world) repeat() bool {
	for _, position := range slices.Sorted(maps.Keys(m.rows)) {
		r := m.rows[position]
		if r.state != parked.Retrying || r.FailedAt.IsZero() || r.due.After(m.now.Stored) {
			continue
		}
		if c := m.w.repeat(m.now, r.Event); c != nil {
			m.repeats++
			m.begin(c)
			return true
		}
	}
	return false
}

// line returns the rows of an aggregate, in order.
func (m *world) line(aggregate string) []*row {
	line := slices.DeleteFunc(slices.Collect(maps.Values(m.rows)), func(r *row) bool { return r.AggregateID != aggregate })
	slices.SortFunc(line, func(a, b *row) int { return int(a.Position - b.Position) })
	return line
}

func (m *world) next(aggregate string) {
	if line := m.line(aggregate); len(line) > 0 && line[0].state == parked.Blocked {
		line[0].state, line[0].due = parked.Retrying, m.now.Stored
	}
}

func (m *world) rowOf(id string) *row {
	var position int64
	_, _ = fmt.Sscan(id, &position)
	require.NotNil(m.t, m.rows[position], "event %s has no row", id)
	return m.rows[position]
}

// store applies changes to the tables, and checks the cursor and the attempts.
func (m *world) store(c changes) {
	for _, position := range c.blocked {
		require.True(m.t, m.rows[position] == nil && !m.inbox[position], "event %d is parked again", position)
		m.rows[position] = &row{state: parked.Blocked, Event: Event{Record: m.log[position-1]}}
	}
	for _, d := range c.done {
		require.True(m.t, m.rows[d.position] == nil || d.stored || c.lines == nil, "the row of event %d stays", d.position)
		m.inbox[d.position] = true
		delete(m.rows, d.position)
	}
	for _, id := range c.released {
		if r := m.rowOf(id); r.state == parked.Running {
			r.state, r.due = parked.Retrying, m.now.Stored
		}
	}
	for _, id := range c.reserved {
		m.rowOf(id).state = parked.Running
	}
	for _, f := range c.failed {
		r := m.rowOf(f.Event.EventID)
		state, delay := m.w.AfterFailure(f)
		r.state, r.due = parked.Retrying, m.now.Stored.Add(delay)
		r.FailedAt, r.FailingSince = m.now.Stored, cmp.Or(r.FailingSince, m.now.Stored)
		r.Waited, r.Refused, r.Code = delay, f.cause() == parked.Throttled, f.Code
		if state == parked.Dead {
			r.state = state
		}
		if f.Counts() {
			r.Attempts++
		}
		require.LessOrEqual(m.t, int64(r.Attempts), m.blamed[r.Position], "event %d has used up an attempt without failing alone", r.Position)
	}
	for _, a := range c.lines {
		m.next(a.ID)
	}
	require.GreaterOrEqual(m.t, c.cursor, m.cursor)
	for ; m.cursor < c.cursor; m.cursor++ {
		require.True(m.t, m.inbox[m.cursor+1] || m.rows[m.cursor+1] != nil, "the cursor passes event %d", m.cursor+1)
	}
}

func (m *world) claim(p *checkpoint) (claimed [][]Event) {
	var due []*row
	for _, id := range p.first {
		due = append(due, m.rowOf(id))
	}
	for _, position := range slices.Sorted(maps.Keys(m.rows)) {
		due = append(due, m.rows[position])
	}
	for _, r := range due {
		most := p.fits(claimed, &r.Event)
		if most == 0 || len(claimed) >= p.claims.lines || r.state != parked.Retrying || r.due.After(m.now.Stored) || !m.w.yield(r.Aggregate()) {
			continue
		}
		var events []Event
		for _, following := range m.line(r.AggregateID) {
			events = append(events, following.Event)
		}
		r.state, claimed = parked.Running, append(claimed, events[:min(len(events), most, 5)])
	}
	return claimed
}

func (m *world) setDue() {
	m.w.dueAt = time.Time{}
	for _, r := range m.rows {
		if r.state == parked.Retrying && (m.w.dueAt.IsZero() || r.due.Before(m.w.dueAt)) {
			m.w.dueAt = r.due
		}
	}
}

// unfinished reports whether a row is left that neither is dead nor waits for a dead one.
func (m *world) unfinished() bool {
	for _, r := range m.rows {
		if m.line(r.AggregateID)[0].state != parked.Dead {
			return true
		}
	}
	return m.w.dirty()
}

// TestNewSettingsEndOldWaits: a higher rate and another receiver apply at once.
func TestNewSettingsEndOldWaits(t *testing.T) {
	now := Now{time.Unix(1000, 0), time.Unix(1000, 0)}
	w := newWindow(&Settings{Schedule: Schedule{Concurrency: 8, Batch: 1, Rate: Rate{PerSecond: 1.0 / 3600}}})
	w.add([]arrival{{Record: &outbox.Record{Position: 1, AggregateID: "a"}}}, 1)
	require.NotNil(t, w.next(now))
	require.Zero(t, w.freeSlots(now.At))
	w.configure(now.At, &Settings{Schedule: Schedule{Concurrency: 8, Batch: 1, Rate: Rate{PerSecond: 100}}})
	require.NotZero(t, w.freeSlots(now.At))

	w.pace.limit.gap = longest
	w.configure(now.At, &Settings{Schedule: Schedule{Concurrency: 4, Batch: 1}})
	require.Equal(t, longest, w.gapBucket().interval)
	w.configure(now.At, &Settings{Receiver: "another", Schedule: Schedule{Concurrency: 4, Batch: 1}})
	require.Zero(t, w.gapBucket().interval)
}

// TestIsolationOutlastsDeadEvents: events are still sent alone after many others have left the window for good.
func TestIsolationOutlastsDeadEvents(t *testing.T) {
	w := newWindow(&Settings{Schedule: Schedule{Batch: 1}})
	for i := range 2*maxAlone + 1 {
		e := &entry{}
		e.EventID = fmt.Sprint(i)
		w.isolate(&call{entries: []*entry{e}})
		require.True(t, w.alone[e.EventID])
		require.LessOrEqual(t, len(w.alone), maxAlone)
	}
}

// TestRepeatOfASuspectIsAlone: it neither joins a call in flight, nor lets another begin.
func TestRepeatOfASuspectIsAlone(t *testing.T) {
	now := Now{time.Unix(1000, 0), time.Unix(1000, 0)}
	suspect := Event{Record: outbox.Record{Position: 1, EventID: "1", AggregateID: "a"}}
	w := newWindow(&Settings{Schedule: Schedule{Concurrency: 8, Batch: 1}})
	w.alone[suspect.EventID] = true
	w.add([]arrival{{Record: &outbox.Record{Position: 2, EventID: "2", AggregateID: "b"}}}, 2)
	other := w.next(now)
	require.NotNil(t, other)
	require.Nil(t, w.repeat(now, suspect))

	w.finish(now, other, Result{Verdict: Delivered})
	require.NotNil(t, w.repeat(now, suspect))
	require.Zero(t, w.freeSlots(now.At))
}

// TestNewRateKeepsTheBurst: a reload neither refills it nor takes it away.
func TestNewRateKeepsTheBurst(t *testing.T) {
	now := time.Unix(1000, 0)
	with := func(perHour float64) *Settings {
		return &Settings{Schedule: Schedule{Batch: 1, Rate: Rate{PerSecond: perHour / 3600, Burst: 30}}}
	}
	w := newWindow(with(10))
	w.charge(now, &call{entries: make([]*entry, 18)})
	for _, perHour := range []float64{20, 5} {
		w.configure(now, with(perHour))
		require.Equal(t, 12, w.allowedCalls(now, 100))
	}
}
