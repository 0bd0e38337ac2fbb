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

// The fixture for the rules models queues with scripted receivers, a disk, a pager and a process.

const (
	second = time.Second
	minute = time.Minute
	hour   = time.Hour
	day    = 24 * hour
)

// faults are those that a scenario's stages report.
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

type sentMessage struct {
	at   time.Duration
	text string
}

type scenario struct {
	t        *testing.T
	queues   map[string]*queue
	selected *queue // that the next steps are about

	now, skew, uptime, lastBeat time.Duration
	slow, pagerDown, unwritable bool
	diskCapacity                int // items that the disk holds; 0: any number

	state, disk State
	savedAt     time.Duration
	writes      int
	messages    []sentMessage
}

func newScenario(t *testing.T, queues map[string]*queue) *scenario {
	s := &scenario{t: t, queues: queues, selected: queues[slices.Min(slices.Collect(maps.Keys(queues)))]}
	s.state = s.state.AfterStart()
	s.disk = s.state
	return s
}

// save stores the state as a node does, so that every scenario also tests the stored format.
func (s *scenario) save() {
	text, err := json.Marshal(s.state)
	require.NoError(s.t, err)
	s.disk, s.savedAt = State{}, s.now
	require.NoError(s.t, json.Unmarshal(text, &s.disk))
}

func (s *scenario) kill() *scenario {
	s.state = s.disk.AfterStart()
	s.uptime = 0
	s.save()
	return s
}

func (s *scenario) restart() *scenario {
	s.state = s.state.AfterStableRun()
	s.save()
	return s.kill()
}

func (s *scenario) checkHealth() CheckResult {
	wall, used := s.now+s.skew, 0.0
	for _, q := range s.queues {
		if s.diskCapacity > 0 {
			used = max(used, float64(len(q.items))/float64(s.diskCapacity))
		}
	}
	storage, process := &Facts{}, &Facts{}
	storage.fault("full", used >= 1 || s.unwritable)
	storage.fault("filling", used > 0.84)
	process.fault("slow", s.slow)
	process.fault("crashing", s.state.IsCrashLooping())
	l := CheckResult{Stages: map[string]*Facts{"storage": storage, "process": process}, Complete: !s.slow && !s.unwritable, Elapsed: CheckInterval}
	for name, q := range s.queues {
		if s.unwritable {
			continue
		}
		if !q.idle && used < 1 && s.now%cmp.Or(q.every, CheckInterval) == 0 {
			q.add(1, wall)
		}
		q.work(s.now)
		if !s.slow {
			l.Stages[name] = q.facts(s.now, wall)
		}
	}
	return l
}

func (s *scenario) step() {
	s.now += CheckInterval
	s.uptime += CheckInterval
	if s.uptime >= SettleTime {
		s.state = s.state.AfterStableRun()
	}
	s.state = s.state.Advance(s.checkHealth())
	if m := s.state.DueMessage(); m.Kind != "" && !s.pagerDown {
		var news []string
		for _, k := range m.News {
			news = append(news, k.Stage+" "+m.notified[k].Cause)
		}
		s.messages = append(s.messages, sentMessage{s.now, strings.TrimSuffix(string(m.Kind)+": "+strings.Join(news, ", "), ": ")})
		s.state = s.state.AfterMessage(m)
	}
	if s.state.AllowsHeartbeat() {
		s.lastBeat = s.now
	}
	if !s.unwritable && s.state.NeedsSaving(s.disk, s.now-s.savedAt, s.uptime) {
		if s.state.ShortRuns == s.disk.ShortRuns { // each process notes once that it has survived
			s.writes++
		}
		s.save()
	}
}

func (s *scenario) run(d time.Duration) *scenario {
	for range d / CheckInterval {
		s.step()
	}
	return s
}

func (s *scenario) selectStage(stage string) *scenario {
	return s.do(func() { s.selected = s.queues[stage] })
}
func (s *scenario) add(n int) *scenario { return s.do(func() { s.selected.add(n, s.now+s.skew) }) }
func (s *scenario) answers(a answer) *scenario {
	return s.do(func() { s.selected.answer = a })
}
func (s *scenario) alwaysAnswers(how string) *scenario {
	if how == "ok" {
		s.selected.failed = ""
	}
	return s.answers(always(how))
}
func (s *scenario) pause(is bool) *scenario {
	return s.do(func() { s.selected.paused, s.selected.resumedAt = is, s.now })
}
func (s *scenario) setFault(fault string) *scenario        { return s.do(func() { s.selected.fault = fault }) }
func (s *scenario) setClockSkew(d time.Duration) *scenario { return s.do(func() { s.skew = d }) }
func (s *scenario) setBusy(is bool) *scenario              { return s.do(func() { s.slow = is }) }
func (s *scenario) setPagerUp(works bool) *scenario        { return s.do(func() { s.pagerDown = !works }) }
func (s *scenario) setWritable(is bool) *scenario          { return s.do(func() { s.unwritable = !is }) }

func (s *scenario) do(change func()) *scenario {
	change()
	return s
}

func (s *scenario) retry() *scenario {
	for _, e := range s.selected.items {
		if e.dead {
			e.born = s.now + s.skew
		}
		*e = item{position: e.position, aggregate: e.aggregate, born: e.born, counted: e.counted, retried: e.dead}
	}
	return s
}

func (s *scenario) repeat(n int, what func()) *scenario {
	for range n {
		what()
	}
	return s
}

// outage lets a healthy minute pass, and then gives every attempt one answer for a while.
func (s *scenario) outage(how string, d time.Duration) *scenario {
	return s.run(minute).alwaysAnswers(how).run(d)
}

const beating, silent = true, false

func (s *scenario) requireLevel(level Level, beats bool) *scenario {
	s.t.Helper()
	require.Equal(s.t, level, s.state.Level(), "the level at %v", s.now)
	require.Equal(s.t, beats, s.lastBeat == s.now, "the heartbeat at %v", s.now)
	return s
}

func (s *scenario) requireNoWrites() *scenario {
	s.t.Helper()
	require.Zero(s.t, s.writes)
	return s
}
