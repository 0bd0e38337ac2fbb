package rules

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A small world for the rules: queues whose receivers answer as told, a disk, a pager and a process.

const (
	second = time.Second
	minute = time.Minute
	hour   = time.Hour
	day    = 24 * hour
)

// faults are those that the world's stages report.
var faults = map[string]Cause{
	"gone":         {Topic: FlowTopic, Level: Critical, NeedsSuccess: true},
	"unreadable":   {Topic: FlowTopic, Level: Critical},
	"locked out":   {Topic: FlowTopic, Level: Degraded, NeedsSuccess: true},
	"offline":      {VisibleAfter: minute},
	"full":         {Topic: DiskSpaceTopic, Level: Critical},
	"filling":      {Topic: DiskSpaceTopic, Level: Degraded},
	"expiring":     {Topic: "expiring", Level: Degraded},
	"site stopped": {Topic: "site", Level: Degraded},
	"crashing":     {Topic: "crashing", Level: Degraded},
	"slow":         {Topic: "slow", Level: Degraded, VisibleAfter: SettleTime},
}

func (f *Facts) fault(name string, holds bool) {
	if c, ok := faults[name]; ok && holds {
		c.Name = name
		f.Faults = append(f.Faults, c)
	}
}

type item struct {
	position, aggregate int64
	born, due, failedAt time.Duration
	tries               int
	dead, counted       bool
	retried             bool
}

// answer returns ok, skip, fail, dead, down, absent (there is no worker), or the name of a fault.
type answer func(position int64, now time.Duration) string

func always(how string) answer { return func(int64, time.Duration) string { return how } }

func only(how string, bad func(position int64) bool) answer {
	return func(position int64, _ time.Duration) string {
		if bad(position) {
			return how
		}
		return "ok"
	}
}

func at(bad int64) func(int64) bool   { return func(p int64) bool { return p == bad } }
func upTo(bad int64) func(int64) bool { return func(p int64) bool { return p <= bad } }

func quota(n int, window time.Duration) answer {
	used := map[time.Duration]int{}
	return func(_ int64, now time.Duration) string {
		used[now/window]++
		if used[now/window] > n {
			return "down"
		}
		return "ok"
	}
}

type queue struct {
	every      time.Duration // between new items; by default Check
	idle       bool          // there are no new items
	aggregates int64         // by default each item has its own
	speed      int           // attempts in one check; by default 50
	takes      time.Duration // for a round of attempts
	rate       time.Duration // between two attempts
	maxDelay   time.Duration // by default 15 minutes; negative for none
	answer     answer
	fault      string

	patient, paused, removed bool

	items                    []*item
	head, done, fresh, stuck int64
	failed                   string // how the last attempt ended, if it did not succeed
	turn, running, resumedAt time.Duration
}

func (q *queue) add(n int, wall time.Duration) {
	for range n {
		q.head++
		q.items = append(q.items, &item{position: q.head, aggregate: q.head % cmp.Or(q.aggregates, 1<<30), born: wall})
	}
}

func (q *queue) work(now time.Duration) {
	if len(q.items) > 0 && q.running < q.takes {
		q.running += CheckInterval
		return
	}
	q.running = 0
	blocked, left := map[int64]bool{}, cmp.Or(q.speed, 50)
	for _, e := range slices.Clone(q.items) {
		if q.paused || q.removed || left == 0 || now < q.turn {
			return
		}
		if !blocked[e.aggregate] && !e.dead && e.due <= now {
			left--
			q.turn = now + q.rate
			how := q.attempt(e, now)
			if how == "ok" || how == "skip" {
				continue
			}
			if how != "fail" && how != "dead" {
				return
			}
		}
		blocked[e.aggregate] = true
		if !e.counted {
			q.stuck++
			e.counted = true
		}
	}
}

func (q *queue) attempt(e *item, now time.Duration) (how string) {
	how = "ok"
	if q.answer != nil {
		how = q.answer(e.position, now)
	}
	q.failed = how
	switch how {
	case "ok":
		q.done++
		q.fresh, q.stuck = 0, 0
		fallthrough
	case "skip":
		q.failed = ""
		q.items = slices.DeleteFunc(q.items, func(other *item) bool { return other == e })
	case "fail", "dead":
		if e.tries == 0 {
			q.fresh++
			e.failedAt = now
		}
		e.due = now + min(10*second<<min(e.tries, 20), 6*hour)
		e.tries++
		e.dead = how == "dead"
	}
	return how
}

func (q *queue) facts(now, wall time.Duration) *Facts {
	f := &Facts{Successes: q.done, Head: q.head, Grace: q.rate, MaxDelay: cmp.Or(q.maxDelay, 15*minute), Paused: q.paused, Removed: q.removed, MayStall: q.patient}
	dead, troubled := map[int64]bool{}, map[int64]bool{}
	for _, e := range q.items {
		if e.dead {
			dead[e.aggregate] = true
			f.Dead++
		}
		if e.tries > 0 {
			troubled[e.aggregate] = true
		}
		if dead[e.aggregate] {
			continue
		}
		f.FirstUndelivered = cmp.Or(f.FirstUndelivered, e.position)
		f.OldestAge = max(f.OldestAge, min(wall-e.born, now-q.resumedAt))
		f.Redriving = f.Redriving || e.retried
		if e.tries > 0 {
			f.Failing++
			f.FailingFor = max(f.FailingFor, now-e.failedAt)
			if now-e.failedAt >= LongFailureTime {
				f.LongFailing++
			}
		}
		if !troubled[e.aggregate] {
			f.OldestWaitingID = cmp.Or(f.OldestWaitingID, e.position)
			f.FirstUnread = f.OldestWaitingID
		}
	}
	f.ReceiverDown = f.FirstUndelivered > 0 && q.failed == "down"
	if f.ReceiverDown {
		f.Failing = max(f.Failing, 1)
		f.FailingFor = max(f.FailingFor, f.OldestAge)
	}
	f.LastAttemptFailed = q.failed != ""
	if !f.LastAttemptFailed {
		f.Grace = max(f.Grace, q.running)
	}
	f.NewlyFailingAggregates = min(q.fresh, f.Failing)
	f.Stuck = min(q.stuck, int64(len(q.items)))
	f.fault(q.fault, true)
	f.fault(q.failed, true)
	return f
}

type sent struct {
	at   time.Duration
	text string
}

type world struct {
	t      *testing.T
	queues map[string]*queue
	q      *queue // that the next steps are about

	now, skew, life, lastBeat   time.Duration
	slow, pagerDown, unwritable bool
	room                        int // items that the disk holds; 0: any number

	state, disk State
	savedAt     time.Duration
	writes      int
	messages    []sent
}

func newWorld(t *testing.T, queues map[string]*queue) *world {
	w := &world{t: t, queues: queues, q: queues[slices.Min(slices.Collect(maps.Keys(queues)))]}
	w.state = w.state.AfterStart()
	w.disk = w.state
	return w
}

// save stores the state as a node does, so that every scenario also tests the stored format.
func (w *world) save() {
	text, err := json.Marshal(w.state)
	require.NoError(w.t, err)
	w.disk, w.savedAt = State{}, w.now
	require.NoError(w.t, json.Unmarshal(text, &w.disk))
}

func (w *world) kill() *world {
	w.state = w.disk.AfterStart()
	w.life = 0
	w.save()
	return w
}

func (w *world) restart() *world {
	w.state = w.state.AfterStableRun()
	w.save()
	return w.kill()
}

func (w *world) look() CheckResult {
	wall, used := w.now+w.skew, 0.0
	for _, q := range w.queues {
		if w.room > 0 {
			used = max(used, float64(len(q.items))/float64(w.room))
		}
	}
	storage, process := &Facts{}, &Facts{}
	storage.fault("full", used >= 1 || w.unwritable)
	storage.fault("filling", used > 0.84)
	process.fault("slow", w.slow)
	process.fault("crashing", w.state.IsCrashLooping())
	l := CheckResult{Stages: map[string]*Facts{"storage": storage, "process": process}, Complete: !w.slow && !w.unwritable, Elapsed: CheckInterval}
	for name, q := range w.queues {
		if w.unwritable {
			continue
		}
		if !q.idle && used < 1 && w.now%cmp.Or(q.every, CheckInterval) == 0 {
			q.add(1, wall)
		}
		q.work(w.now)
		if !w.slow {
			l.Stages[name] = q.facts(w.now, wall)
		}
	}
	return l
}

func (w *world) step() {
	w.now += CheckInterval
	w.life += CheckInterval
	if w.life >= SettleTime {
		w.state = w.state.AfterStableRun()
	}
	w.state = w.state.Advance(w.look())
	if m := w.state.DueMessage(); m.Kind != "" && !w.pagerDown {
		var news []string
		for _, k := range m.News {
			news = append(news, k.Stage+" "+w.state.Incidents[k].Cause)
		}
		w.messages = append(w.messages, sent{w.now, strings.TrimSuffix(string(m.Kind)+": "+strings.Join(news, ", "), ": ")})
		w.state = w.state.AfterMessage(m)
	}
	if w.state.AllowsHeartbeat() {
		w.lastBeat = w.now
	}
	if !w.unwritable && w.state.NeedsSaving(w.disk, w.now-w.savedAt, w.life) {
		if w.state.ShortRuns == w.disk.ShortRuns { // each process notes once that it has survived
			w.writes++
		}
		w.save()
	}
}

func (w *world) run(d time.Duration) *world {
	for range d / CheckInterval {
		w.step()
	}
	return w
}

func (w *world) on(stage string) *world { return w.do(func() { w.q = w.queues[stage] }) }
func (w *world) add(n int) *world       { return w.do(func() { w.q.add(n, w.now+w.skew) }) }
func (w *world) answers(a answer) *world {
	return w.do(func() { w.q.answer = a })
}
func (w *world) is(how string) *world {
	if how == "ok" {
		w.q.failed = ""
	}
	return w.answers(always(how))
}
func (w *world) pause(is bool) *world         { return w.do(func() { w.q.paused, w.q.resumedAt = is, w.now }) }
func (w *world) has(fault string) *world      { return w.do(func() { w.q.fault = fault }) }
func (w *world) clock(d time.Duration) *world { return w.do(func() { w.skew = d }) }
func (w *world) busy(is bool) *world          { return w.do(func() { w.slow = is }) }
func (w *world) pager(works bool) *world      { return w.do(func() { w.pagerDown = !works }) }
func (w *world) writable(is bool) *world      { return w.do(func() { w.unwritable = !is }) }

func (w *world) do(change func()) *world {
	change()
	return w
}

func (w *world) retry() *world {
	for _, e := range w.q.items {
		if e.dead {
			e.born = w.now + w.skew
		}
		*e = item{position: e.position, aggregate: e.aggregate, born: e.born, counted: e.counted, retried: e.dead}
	}
	return w
}

func (w *world) repeat(n int, what func()) *world {
	for range n {
		what()
	}
	return w
}

// down lets a healthy minute pass, and then gives every attempt one answer for a while.
func (w *world) down(how string, d time.Duration) *world { return w.run(minute).is(how).run(d) }

const beating, silent = true, false

func (w *world) shows(level Level, beats bool) *world {
	w.t.Helper()
	require.Equal(w.t, level, w.state.Level(), "the level at %v", w.now)
	require.Equal(w.t, beats, w.lastBeat == w.now, "the heartbeat at %v", w.now)
	return w
}

func (w *world) wroteNothing() *world {
	w.t.Helper()
	require.Zero(w.t, w.writes)
	return w
}
