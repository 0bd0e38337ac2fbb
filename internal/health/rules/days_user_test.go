package rules

import (
	"cmp"
	"slices"
	"time"
)

// What the user expects. The times are those of the manual, and longer by the interval of a rate.
const (
	failuresGrow = "tenfold lasting failures are told"
	deathsGrow   = "tenfold dead events are told"
	latenessGrow = "tenfold late events are told"
	growsAgain   = "tenfold growth after a partial repair is told"
	outageTold   = "an outage of over a minute is told"
	troubleTold  = "an event that is late, or has failed for five minutes, is told"
	noFalseAlarm = "no alarm about a target without trouble"
	noStaleAlarm = "no alarm about storage after its repair"
	levelFollows = "the level follows status"
	noFalseFlap  = "under three troubles are not flapping"
	clearComes   = "the all-clear comes within two minutes"
	clearIsTrue  = "no all-clear during trouble"
	fewMessages  = "at most 10 messages about one incident in an hour"
)

var theDisk = Key{"disk", string(DiskSpaceTopic)}

// user remembers what has happened, and what the messages have said.
type user struct {
	broken map[string]bool
	since  map[Key]time.Duration // when each condition began to hold, by target and name
	kinds  []MessageKind

	sentAt   map[Key][]time.Duration
	heard    map[Key]Level
	flaps    map[Key]bool
	episodes map[Key]episodeCounter
}

func newUser() user {
	return user{broken: map[string]bool{}, since: map[Key]time.Duration{},
		sentAt: map[Key][]time.Duration{}, heard: map[Key]Level{}, flaps: map[Key]bool{}, episodes: map[Key]episodeCounter{}}
}

// targetMemory is what the user remembers of one target.
type targetMemory struct {
	told, least groundTruth // at the last message about each topic, and the least since

	seenDone, doneAtStall, headAtStall int64
	still                              time.Duration // with work, and without a success
	troubleAt                          time.Duration
}

func (q *target) flowKey() Key     { return Key{q.name, string(FlowTopic)} }
func (q *target) operatorKey() Key { return Key{q.name, string(OperatorTopic)} }

func (q *target) isActive() bool { return !q.paused && q.s.disk < Critical }

// episodeCounter counts how often a problem has begun or returned.
type episodeCounter struct {
	count  int
	level  Level
	rising bool
}

func (s *simulation) recordLevel(k Key, level Level) {
	p := s.episodes[k]
	if level > p.level && !p.rising {
		p.count++
	}
	if level != p.level {
		p.rising = level > p.level
	}
	p.level = level
	s.episodes[k] = p
}

// lasts reports whether a condition has held for longer than d.
func (s *simulation) lasts(condition Key, holds bool, d time.Duration) bool {
	if !holds {
		delete(s.since, condition)
		return false
	}
	s.since[condition] = cmp.Or(s.since[condition], s.now)
	return s.now-s.since[condition] > d
}

func (s *simulation) reportViolationIf(statement string, is bool) {
	if is && !s.broken[statement] {
		s.broken[statement] = true
		s.note("BROKEN: %s: %+v", statement, s.state)
	}
}

func (q *target) lasts(name string, holds bool, d time.Duration) bool {
	return q.s.lasts(Key{q.name, name}, holds, d+q.interval)
}

func (q *target) forbidLongerThan(statement string, holds bool, d time.Duration) {
	q.s.reportViolationIf(statement, q.lasts(statement, holds, d))
}

// judge checks every statement after a check, which has sent m unless that has no kind.
func (s *simulation) judge(m Message) {
	s.recordLevel(theDisk, s.disk)
	for _, q := range s.targets {
		q.watch()
	}
	if m.Kind != "" {
		s.checkMessage(m)
	}
	well := s.disk == OK
	for _, q := range s.targets {
		q.judgeLevel()
		q.judgeGrowth()
		well = well && q.isHealthy()
	}
	worried := false
	for _, level := range s.heard {
		worried = worried || level > OK
	}
	s.reportViolationIf(clearComes, s.lasts(Key{Name: clearComes}, well && worried && len(s.flaps) == 0, 2*time.Minute))
}

// watch notes whether the target is in trouble.
func (q *target) watch() {
	if q.done != q.seenDone || len(q.events) == 0 {
		q.still = 0
	} else if q.isActive() {
		q.still += CheckInterval
	}
	q.seenDone = q.done
	if !q.isActive() {
		return
	}
	level := OK
	if q.isStill() {
		level = Critical
	} else if q.isSlow() {
		level = Degraded
	}
	if level > OK {
		q.troubleAt = q.s.now
	}
	q.s.recordLevel(q.flowKey(), level)
	q.s.recordLevel(q.operatorKey(), Level(min(q.truth.dead, 1)))
}

// isStill reports whether nothing has moved for 30 s. A job that follows a success may take its time.
func (q *target) isStill() bool {
	wait := 30*time.Second + q.interval
	if q.last == "ok" && q.running > 0 {
		wait += q.running
	}
	return !q.patient && q.still >= wait
}

func (q *target) isSlow() bool { return q.truth.lasting > 0 || q.truth.longest > q.maxDelay }

func (q *target) isHealthy() bool {
	moves := q.truth.longest <= 30*time.Second && q.still < 30*time.Second
	return q.isActive() && q.truth.dead == 0 && moves && q.done > q.doneAtStall
}

// showsCritical is what `status` says.
func (q *target) showsCritical() bool {
	for k, t := range q.s.state.Timers {
		if k.Stage == q.name && t.IsVisible() && t.Cause.Level == Critical {
			return true
		}
	}
	return false
}

// patienceFor returns how long a warning may take. A relapse of what was called flapping is told after 15 minutes.
func (s *simulation) patienceFor(k Key) time.Duration {
	if s.flaps[k] {
		return 20 * time.Minute
	}
	return 6 * time.Minute
}

func (q *target) judgeLevel() {
	s, t, flow := q.s, q.truth, q.flowKey()
	critical := q.showsCritical()
	if critical && q.isActive() {
		q.doneAtStall, q.headAtStall = q.done, q.head
	}
	hadTheirTurn := t.firstInTurn == 0 || t.firstInTurn > q.headAtStall
	over := q.isActive() && !critical && q.done > q.doneAtStall && hadTheirTurn
	q.forbidLongerThan(levelFollows, over && s.state.Incidents[flow].Level == Critical, 3*time.Minute)
	if q.lasts("over", over, 5*time.Minute) && !s.flaps[flow] {
		s.heard[flow] = min(s.heard[flow], Degraded) // the user has seen it end
	}

	refusesAll := (q.receiver == "down" || q.receiver == "broken") && t.freshAggregates >= 2
	outage := !q.patient && (refusesAll || (q.workerIsAway() && t.hasDue))
	q.forbidLongerThan(outageTold, q.isActive() && outage && s.heard[flow] < Critical, time.Minute+q.job)
	q.forbidLongerThan(troubleTold, q.isActive() && q.isSlow() && s.heard[flow] == OK, s.patienceFor(flow)+q.job)
}

func (q *target) judgeGrowth() {
	s, t := q.s, q.truth

	// Growth counts from the lowest number at a check, and targets are not checked while the disk is full.
	if s.disk < Critical {
		q.least.failing = min(q.least.failing, t.failing)
		if !t.retrying {
			q.least.dead = min(q.least.dead, t.dead)
		}
	}

	listens := q.isActive() && s.heard[q.flowKey()] < Critical
	tenfold := func(now, told int64) bool { return listens && now >= 10*max(1, told) }
	forFlow, forAside := s.patienceFor(q.flowKey()), s.patienceFor(q.operatorKey())
	q.forbidLongerThan(failuresGrow, tenfold(t.lasting, q.told.failing), forFlow)
	q.forbidLongerThan(latenessGrow, tenfold(t.late, q.told.unread), forFlow)
	q.forbidLongerThan(deathsGrow, tenfold(t.dead, q.told.dead), forAside)
	s.reportViolationIf(growsAgain, q.lasts("fails again", tenfold(t.lasting, q.least.failing) && !tenfold(t.lasting, q.told.failing), forFlow))
	s.reportViolationIf(growsAgain, q.lasts("dies again", tenfold(t.dead, q.least.dead) && !tenfold(t.dead, q.told.dead), forAside))
}

func (s *simulation) checkMessage(m Message) {
	s.note("%s: news %v, better %v", m.Kind, m.News, m.Improved)
	s.kinds = append(s.kinds, m.Kind)
	for _, k := range m.News {
		if k.Stage == "disk" || k.Stage == "pruning" {
			s.reportViolationIf(noStaleAlarm, k != theDisk || s.disk == OK)
		}
		if s.state.neededMessageKind(k) == Flapping {
			s.flaps[k] = true
			s.reportViolationIf(noFalseFlap, s.episodes[k].count < 3)
		}
	}
	for _, k := range slices.Concat(m.News, m.Improved) {
		s.sentAt[k] = append(slices.DeleteFunc(s.sentAt[k], func(at time.Duration) bool { return s.now-at >= time.Hour }), s.now)
		s.reportViolationIf(fewMessages, len(s.sentAt[k]) > 10)
		s.heard[k] = m.notified[k].Level
		if !s.state.Incidents[k].Open {
			delete(s.flaps, k)
		}
	}
	for _, q := range s.targets {
		q.checkMessage(m)
	}
	if m.Kind == AllClear {
		s.reportViolationIf(clearIsTrue, s.disk > OK)
		clear(s.heard)
		clear(s.flaps)
	}
}

func (q *target) checkMessage(m Message) {
	s, t := q.s, q.truth
	s.note("  %s: %+v", q.name, t)
	hadTrouble := q.troubleAt > 0 && s.now-q.troubleAt <= 30*time.Second
	s.reportViolationIf(noFalseAlarm, slices.Contains(m.News, q.flowKey()) && !hadTrouble)
	s.reportViolationIf(noFalseAlarm, slices.Contains(m.News, q.operatorKey()) && t.dead == 0)
	s.reportViolationIf(clearIsTrue, m.Kind == AllClear && !q.paused && t.dead+t.lasting > 0)
	about := slices.Concat(m.News, m.Improved)
	if slices.Contains(about, q.flowKey()) {
		q.told.failing, q.least.failing = t.failing, t.failing
		q.told.unread = t.unread
	}
	if slices.Contains(about, q.operatorKey()) {
		q.told.dead, q.least.dead = t.dead, t.dead
	}
}
