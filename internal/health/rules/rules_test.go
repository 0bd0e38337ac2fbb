package rules

import (
	"encoding/json"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

const (
	stall    = "alarm: crm stalled"
	dead     = "alarm: crm aside"
	failing  = "alarm: crm failing"
	late     = "alarm: crm late"
	update   = "update"
	remind   = "reminder"
	allClear = "all-clear"
)

type stages = map[string]*queue

func crm(q queue) stages { return stages{"crm": &q} }

func site() stages { return stages{"link": {every: 30 * second, patient: true, maxDelay: -1}} }

// TestScenarios asserts the exact messages of each story.
func TestScenarios(t *testing.T) {
	poison := only("fail", at(3))
	for _, c := range testkit.Sample([]struct {
		name   string
		stages stages
		play   func(s *scenario)
		want   []string
	}{
		{"idle system", crm(queue{idle: true}), func(s *scenario) { s.run(day).requireLevel(OK, beating).requireNoWrites() }, nil},
		{"healthy traffic, restarts, clock steps", crm(queue{}), func(s *scenario) {
			s.run(10 * minute).kill().setClockSkew(30 * day).run(10 * minute).restart().setClockSkew(-day).run(10 * minute).requireNoWrites()
		}, nil},
		{"receiver away for 20 s", crm(queue{}), func(s *scenario) { s.outage("down", 20*second).alwaysAnswers("ok").run(5 * minute) }, nil},
		{"receiver down, kill, restart, back", crm(queue{}), func(s *scenario) {
			s.outage("down", 2*minute).requireLevel(Critical, silent).kill().run(90*second).restart().run(90*second).alwaysAnswers("ok").run(90*second).requireLevel(OK, beating)
		}, []string{stall, allClear}},
		{"outage of nine hours", crm(queue{every: minute}), func(s *scenario) { s.outage("down", 9*hour).alwaysAnswers("ok").run(5 * minute) }, []string{stall, remind, remind, allClear}},
		{"long catch-up", crm(queue{speed: 3}), func(s *scenario) {
			s.outage("down", hour).alwaysAnswers("ok").run(minute).requireLevel(Degraded, silent).run(hour)
		}, []string{stall, update, allClear}},
		{"jobs of ten minutes", crm(queue{every: 5 * minute, takes: 10 * minute}), func(s *scenario) { s.run(2*hour).requireLevel(OK, beating).requireNoWrites() }, nil},
		{"a restart during a job of ten minutes", crm(queue{idle: true, takes: 10 * minute, maxDelay: -1}), func(s *scenario) {
			s.add(1).run(5 * minute).restart().do(func() { s.selected.running = 0 }).run(hour)
		}, nil},
		{"a filter skips a long backlog", crm(queue{speed: 2, answer: always("skip")}), func(s *scenario) { s.add(100).run(hour).requireNoWrites() }, nil},
		{"a filter skips some events during an outage", crm(queue{speed: 1}), func(s *scenario) {
			s.add(100).answers(func(p int64, _ time.Duration) string { return []string{"skip", "fail"}[p%2] }).run(minute)
		}, []string{stall}},
		{"receiver hangs until a timeout of 40 s", crm(queue{takes: 40 * second}), func(s *scenario) { s.alwaysAnswers("fail").run(55 * second) }, []string{stall}},
		{"the only worker dies", crm(queue{aggregates: 1}), func(s *scenario) { s.outage("absent", 45*second) }, []string{stall}},
		{"three aggregates get 500", crm(queue{aggregates: 3}), func(s *scenario) { s.outage("fail", 50*second) }, []string{stall}},
		{"poison event among healthy traffic", crm(queue{answer: poison}), func(s *scenario) { s.run(hour).requireLevel(Degraded, beating) }, []string{failing}},
		{"poison event, no other traffic", crm(queue{idle: true}), func(s *scenario) { s.alwaysAnswers("fail").add(1).run(3*hour).requireLevel(Degraded, beating) }, []string{failing}},
		{"a broken tenant, sparse traffic", crm(queue{every: 10 * minute, answer: only("fail", func(p int64) bool { return p <= 24 && p%2 == 1 })}),
			func(s *scenario) { s.add(24).run(6 * hour) }, []string{failing}},
		{"poison event, then an outage now and then", crm(queue{every: 10 * second, answer: poison}), func(s *scenario) {
			s.run(10*minute).repeat(3, func() { s.alwaysAnswers("down").run(2 * minute).answers(poison).run(2 * hour) })
		}, []string{failing, "worse: crm stalled", update, "worse: crm stalled", update, "worse: crm stalled", update}},
		{"one aggregate only, wrong key", crm(queue{aggregates: 1}), func(s *scenario) {
			s.outage("fail", 10*minute).requireLevel(Critical, silent)
		}, []string{failing, "worse: crm shut out"}},
		{"low rate, one blip", crm(queue{idle: true, rate: 345 * second}), func(s *scenario) {
			s.alwaysAnswers("down").add(1).run(CheckInterval).alwaysAnswers("ok").run(200*second).requireLevel(OK, beating).run(10 * minute)
		}, nil},
		{"low rate, receiver down", crm(queue{idle: true, rate: 345 * second}), func(s *scenario) { s.alwaysAnswers("down").add(1).run(hour) }, []string{stall}},
		{"rate too low", crm(queue{every: 30 * second, rate: minute}), func(s *scenario) { s.run(2*hour).requireLevel(Degraded, beating) }, []string{late}},
		{"per-minute quota with a backlog", crm(queue{idle: true, answer: quota(30, minute)}), func(s *scenario) { s.add(300).run(15 * minute) }, []string{stall, allClear}},
		{"hourly quota with a backlog", crm(queue{idle: true, speed: 5, answer: quota(100, hour)}), func(s *scenario) { s.add(330).run(4 * hour) }, []string{stall, allClear}},
		{"one success among 40 failures", crm(queue{idle: true}), func(s *scenario) {
			s.alwaysAnswers("fail").add(40).run(minute).answers(only("fail", func(p int64) bool { return p != 1 })).run(hour).requireLevel(Degraded, beating)
		}, []string{stall, update}},
		{"back, but the outage's events still fail", crm(queue{}), func(s *scenario) {
			s.outage("fail", 50*second).answers(only("fail", upTo(22))).run(hour).requireLevel(Degraded, beating).alwaysAnswers("ok").retry().run(90 * second)
		}, []string{stall, update, allClear}},
		{"all events given up, receiver still down", crm(queue{idle: true}), func(s *scenario) {
			s.alwaysAnswers("down").add(5).run(minute).do(func() { s.selected.items = nil }).run(5*hour).requireLevel(OK, beating)
		}, []string{stall}},
		{"410, resumed too early", crm(queue{}), func(s *scenario) {
			s.outage("gone", minute).alwaysAnswers("ok").alwaysAnswers("gone").run(2 * minute).alwaysAnswers("ok").run(90 * second)
		}, []string{"alarm: crm gone", allClear}},
		{"nightly worker", crm(queue{every: 10 * minute, patient: true, maxDelay: 26 * hour}), func(s *scenario) {
			s.repeat(2, func() { s.alwaysAnswers("ok").run(minute).alwaysAnswers("absent").run(day - minute) }).requireNoWrites()
		}, nil},
		{"nightly worker misses a night", crm(queue{every: 30 * minute, patient: true, maxDelay: 26 * hour}), func(s *scenario) {
			s.alwaysAnswers("absent").run(2 * day).alwaysAnswers("ok").run(90 * second)
		}, []string{late, allClear}},
		{"pause of a healthy target", crm(queue{every: 5 * minute}), func(s *scenario) {
			s.pause(true).run(5*hour).requireLevel(OK, beating).pause(false).run(5 * minute)
		}, nil},
		{"pause of a healthy target, slow catch-up", crm(queue{every: minute, speed: 1}), func(s *scenario) {
			s.pause(true).run(2 * hour).pause(false).run(hour)
		}, nil},
		{"pause of a healthy target, no catch-up", crm(queue{speed: 1}), func(s *scenario) {
			s.pause(true).run(hour).pause(false).run(15*minute).requireLevel(OK, beating).run(minute)
		}, []string{late}},
		{"forgotten pause, with kills", crm(queue{every: 2 * hour}), func(s *scenario) {
			s.pause(true).repeat(9, func() { s.run(6 * hour).kill() }).requireLevel(OK, beating).pause(false).run(hour)
		}, []string{remind, remind}},
		{"pause without events", crm(queue{idle: true}), func(s *scenario) { s.pause(true).run(2 * day).requireNoWrites() }, nil},
		{"forgotten pause in an outage", crm(queue{every: 2 * hour}), func(s *scenario) {
			s.alwaysAnswers("down").add(1).run(minute).pause(true).run(day+hour).requireLevel(OK, beating).alwaysAnswers("ok").pause(false).run(5 * minute)
		}, []string{stall, remind, allClear}},
		{"dead events, retried in vain", crm(queue{idle: true}), func(s *scenario) {
			s.alwaysAnswers("dead").add(9).run(minute).alwaysAnswers("ok").add(1).run(CheckInterval).alwaysAnswers("dead").add(9).run(CheckInterval).alwaysAnswers("ok").add(1).run(minute)
			s.do(func() { s.selected.speed = 1 }).alwaysAnswers("dead").retry().run(3 * minute)
		}, []string{dead}},
		{"a failing event dies, and blocks all others", crm(queue{idle: true, aggregates: 1}), func(s *scenario) {
			s.alwaysAnswers("fail").add(1).run(6 * minute).alwaysAnswers("dead").retry().run(5 * minute).add(ManyFailures).run(10 * minute)
		}, []string{failing, dead, "worse: crm shut out"}},
		{"410 for a day has only its own reminders", crm(queue{every: hour}), func(s *scenario) {
			s.setFault("gone").pause(true).run(day + 2*hour)
		}, []string{"alarm: crm gone", remind, remind, remind, remind, remind, remind}},
		{"pause in an outage, repair, resume", crm(queue{every: minute}), func(s *scenario) {
			s.outage("down", 2*minute).pause(true).run(5*hour).requireLevel(OK, beating).alwaysAnswers("ok").pause(false).run(5 * minute)
		}, []string{stall, allClear}},
		{"pause in an outage, resume unrepaired", crm(queue{}), func(s *scenario) {
			s.outage("down", 2*minute).pause(true).run(hour).pause(false).run(2 * minute)
		}, []string{stall, stall}},
		{"pause in an outage, slow catch-up", crm(queue{speed: 3}), func(s *scenario) {
			s.outage("down", 2*minute).pause(true).run(hour).alwaysAnswers("ok").pause(false).run(hour)
		}, []string{stall, update, allClear}},
		{"stalled target is unconfigured, then removed", stages{"crm": {}, "mail": {}}, func(s *scenario) {
			s.alwaysAnswers("down").run(minute).do(func() { s.selected.removed = true }).run(10*minute).requireLevel(Degraded, beating)
			s.do(func() { delete(s.queues, "crm") }).run(90 * second)
		}, []string{stall, update, allClear}},
		{"flapping receiver", crm(queue{}), func(s *scenario) {
			s.repeat(100, func() { s.alwaysAnswers("down").run(50 * second).alwaysAnswers("ok").run(15 * second) }).run(2 * hour)
		}, []string{stall, stall, "flapping: crm stalled", allClear}},
		{"slow flapping, then down for good", crm(queue{}), func(s *scenario) {
			s.repeat(9, func() { s.alwaysAnswers("down").run(2 * minute).alwaysAnswers("ok").run(5 * minute) }).alwaysAnswers("down").run(hour)
		}, []string{stall, allClear, stall, allClear, "flapping: crm stalled", stall}},
		{"dead event for a day, retried in vain", crm(queue{every: 5 * minute, answer: only("dead", at(1))}), func(s *scenario) {
			s.run(day + hour).answers(only("fail", at(1))).retry().run(200 * second).alwaysAnswers("ok").retry().run(90 * second)
		}, []string{dead, remind, allClear}},
		{"old dead event, then total failure", crm(queue{answer: only("dead", at(1))}), func(s *scenario) {
			s.run(hour).alwaysAnswers("dead").run(hour).requireLevel(Critical, silent)
		}, []string{dead, "worse: crm aside", "alarm: crm shut out"}},
		{"old dead event, then 40 more", crm(queue{answer: only("dead", at(1))}), func(s *scenario) {
			s.run(20 * second).answers(only("dead", upTo(44))).add(40).run(hour)
		}, []string{dead, "worse: crm aside"}},
		{"old dead event, then too slow", crm(queue{speed: 1, answer: only("dead", at(1))}), func(s *scenario) {
			s.run(10 * minute).add(400).run(hour)
		}, []string{dead, late}},
		{"bad deploy, then fix", stages{"rows": {}}, func(s *scenario) {
			s.outage("dead", 10*minute).alwaysAnswers("ok").run(5*minute).requireLevel(Degraded, beating).retry().run(90 * second)
		}, []string{"alarm: rows aside", "worse: rows aside", "alarm: rows shut out", update, allClear}},
		{"two troubles 5 s apart", stages{"rows": {idle: true}, "crm": {idle: true}}, func(s *scenario) {
			s.selectStage("rows").alwaysAnswers("dead").add(1).run(CheckInterval).selectStage("crm").alwaysAnswers("dead").add(1).run(5 * minute)
		}, []string{"alarm: crm aside, rows aside"}},
		{"three receivers go down within 10 s", stages{"a": {}, "b": {}, "c": {}}, func(s *scenario) {
			s.selectStage("a").alwaysAnswers("down").run(CheckInterval).selectStage("b").alwaysAnswers("down").run(CheckInterval).selectStage("c").alwaysAnswers("down").run(minute)
		}, []string{"alarm: a stalled, b stalled, c stalled"}},
		{"events die during an outage", crm(queue{}), func(s *scenario) {
			s.outage("fail", minute).alwaysAnswers("dead").run(2 * minute).alwaysAnswers("ok").retry().run(90 * second)
		}, []string{stall, allClear}},
		{"two outages end one by one", stages{"crm": {}, "rows": {}}, func(s *scenario) {
			s.alwaysAnswers("down").run(90 * second).selectStage("rows").alwaysAnswers("unreadable").run(90 * second)
			s.selectStage("crm").alwaysAnswers("ok").run(90 * second).selectStage("rows").alwaysAnswers("ok").run(90 * second)
		}, []string{stall, "alarm: rows unreadable", update, allClear}},
		{"crash loop", crm(queue{}), func(s *scenario) {
			s.repeat(40, func() { s.run(CheckInterval).kill() }).run(CheckInterval).requireLevel(Degraded, silent).run(3*minute).requireLevel(OK, beating)
		}, []string{"alarm: process crashing", allClear}},
		{"crash loop that does not end", crm(queue{}), func(s *scenario) { s.repeat(40, func() { s.run(CheckInterval).kill() }) }, []string{"alarm: process crashing"}},
		{"clean restarts every 10 s, receiver down", crm(queue{}), func(s *scenario) {
			s.alwaysAnswers("down").repeat(20, func() { s.run(10 * second).restart() })
		}, []string{stall}},
		{"clock set back in a stall, next stall", crm(queue{}), func(s *scenario) {
			s.outage("down", 2*minute).restart().setClockSkew(-day).alwaysAnswers("ok").run(15*second).requireLevel(OK, beating).alwaysAnswers("fail").run(minute)
		}, []string{stall, stall}},
		{"slow checks for 45 s", crm(queue{answer: only("dead", at(1))}), func(s *scenario) {
			s.run(minute).repeat(9, func() {
				s.setBusy(true).run(45*second).requireLevel(Degraded, beating).setBusy(false).run(CheckInterval)
			})
		}, []string{dead}},
		{"slow checks for ten minutes", crm(queue{}), func(s *scenario) {
			s.setBusy(true).run(10 * minute).setBusy(false).run(90 * second)
		}, []string{"alarm: process slow", allClear}},
		{"site offline for six hours", site(), func(s *scenario) {
			s.alwaysAnswers("offline").run(6*hour).requireLevel(OK, beating).alwaysAnswers("ok").run(5 * minute)
		}, nil},
		{"site locked out, then offline", site(), func(s *scenario) {
			s.alwaysAnswers("locked out").run(2*minute).alwaysAnswers("offline").restart().run(hour).requireLevel(Degraded, beating).alwaysAnswers("ok").run(90 * second)
		}, []string{"alarm: link locked out", allClear}},
		{"idle site locked out, then offline", stages{"link": {idle: true, patient: true}}, func(s *scenario) {
			s.setFault("locked out").run(minute).setFault("offline").restart().run(hour)
		}, []string{"alarm: link locked out"}},
		{"live site cannot read its table", stages{"shop": {idle: true}}, func(s *scenario) {
			s.setFault("site stopped").run(10 * minute).setFault("").run(90 * second)
		}, []string{"alarm: shop site stopped", allClear}},
		{"forgotten pause fills the disk", stages{"crm": {}, "old": {paused: true, maxDelay: -1}}, func(s *scenario) {
			s.do(func() { s.diskCapacity = 500 }).run(hour).requireLevel(Critical, silent).selectStage("old").pause(false).run(5 * minute)
		}, []string{"alarm: storage filling", "worse: storage full", allClear}},
		{"disk refuses writes, five targets", stages{"a": {}, "b": {}, "c": {}, "d": {}, "e": {}}, func(s *scenario) {
			s.run(minute).setWritable(false).run(10 * minute).setWritable(true).run(90 * second)
		}, []string{"alarm: storage full", allClear}},
		{"disk refuses writes during a stall", crm(queue{}), func(s *scenario) {
			s.outage("down", 2*minute).setWritable(false).run(10 * minute).setWritable(true).run(2 * minute).alwaysAnswers("ok").run(90 * second)
		}, []string{stall, "alarm: storage full", update, allClear}},
		{"expiring certificate hides no outage", crm(queue{every: 20 * second}), func(s *scenario) {
			s.setFault("expiring").run(day + minute).alwaysAnswers("down").run(2 * minute).alwaysAnswers("ok").setFault("").run(90 * second)
		}, []string{"alarm: crm expiring", remind, stall, allClear}},
		{"a worse fault for a moment", crm(queue{idle: true}), func(s *scenario) {
			s.setFault("filling").run(minute).setFault("full").run(CheckInterval).setFault("filling").run(minute)
		}, []string{"alarm: crm filling"}},
		{"one fault follows another of its topic", crm(queue{idle: true}), func(s *scenario) {
			s.setFault("full").run(minute).setFault("filling").run(CheckInterval).setFault("full").run(minute).setFault("").run(90 * second)
		}, []string{"alarm: crm full", allClear}},
		{"restored while an event fails", crm(queue{answer: poison}), func(s *scenario) {
			s.do(func() { s.state.Notified = map[Key]Incident{{Name: "earlier"}: {}} }).run(hour).alwaysAnswers("ok").retry().run(90 * second)
		}, []string{failing, allClear}},
		{"restored during an outage", crm(queue{}), func(s *scenario) {
			s.do(func() { s.state.Notified = map[Key]Incident{{Name: "earlier"}: {}} }).alwaysAnswers("down").run(hour)
		}, []string{stall}},
		{"good news after a pause lasts too", crm(queue{}), func(s *scenario) {
			s.outage("down", 2*minute).pause(true).run(5 * minute).alwaysAnswers("ok").pause(false).run(SettleTime - CheckInterval)
		}, []string{stall}},
		{"pager down for the alarm and the all-clear", crm(queue{}), func(s *scenario) {
			s.setPagerUp(false).alwaysAnswers("down").run(5 * minute).kill().setPagerUp(true).run(minute)
			s.setPagerUp(false).alwaysAnswers("ok").run(2 * hour).kill().setPagerUp(true).run(90 * second)
		}, []string{stall, allClear}},
		{"pager down for a whole outage", crm(queue{}), func(s *scenario) {
			s.setPagerUp(false).alwaysAnswers("down").run(5 * minute).alwaysAnswers("ok").run(10 * second).setPagerUp(true).run(5 * minute)
		}, nil},
		{"pager down for an outage, but not for the long catch-up", crm(queue{speed: 3}), func(s *scenario) {
			s.setPagerUp(false).alwaysAnswers("down").run(hour).alwaysAnswers("ok").run(10 * second).setPagerUp(true).run(hour)
		}, []string{late, allClear}},
		{"pager down for an outage, which returns during the catch-up", crm(queue{speed: 3}), func(s *scenario) {
			s.setPagerUp(false).alwaysAnswers("down").run(hour).alwaysAnswers("ok").run(10 * second).setPagerUp(true).run(minute)
			s.alwaysAnswers("down").run(2 * minute)
		}, []string{late, "worse: crm stalled"}},
	}) {
		t.Run(c.name, func(t *testing.T) {
			s := newScenario(t, c.stages)
			c.play(s)
			var got []string
			for _, m := range s.messages {
				got = append(got, m.text)
			}
			require.Equal(t, c.want, got, "%v", s.messages)
		})
	}
}

// TestUncheckedStageKeepsItsState, whether one stage or the whole check could not look.
func TestUncheckedStageKeepsItsState(t *testing.T) {
	s := newScenario(t, crm(queue{answer: only("dead", at(1))})).outage("down", 2*minute)
	require.Len(t, s.state.Incidents, 2)
	for _, l := range []CheckResult{{Elapsed: CheckInterval}, {Elapsed: CheckInterval, Complete: true, Stages: map[string]*Facts{"crm": nil}}} {
		after := s.state.Advance(l)
		require.Equal(t, s.state.Timers, after.Timers)
		require.Equal(t, s.state.Incidents, after.Incidents)
	}
}

// TestGraceOutlastsItsAttempt, whose success a check may not see yet. A failure ends it at once.
func TestGraceOutlastsItsAttempt(t *testing.T) {
	var s State
	look := func(f Facts) CheckResult {
		return CheckResult{Stages: map[string]*Facts{"crm": &f}, Complete: true, Elapsed: CheckInterval}
	}
	for running := range 10 * minute / CheckInterval {
		s = s.Advance(look(Facts{OldestWaitingID: 1, Grace: running * CheckInterval}))
	}
	require.Equal(t, OK, s.Advance(look(Facts{OldestWaitingID: 1})).Level())
	require.Equal(t, Critical, s.Advance(look(Facts{OldestWaitingID: 1, LastAttemptFailed: true})).Level())
}

// stateAfterChecks returns the state after some checks of one stage.
func stateAfterChecks(s State, checks int, facts func(check int64) Facts) State {
	for i := range int64(checks) {
		s = s.Advance(CheckResult{Stages: map[string]*Facts{"crm": new(facts(i))}, Elapsed: CheckInterval})
	}
	return s
}

// TestSuccessBetweenRefusalsIsNoStall: a receiver at its limit may refuse the last call before every check.
func TestSuccessBetweenRefusalsIsNoStall(t *testing.T) {
	s := stateAfterChecks(State{}, 100, func(i int64) Facts { return Facts{Successes: i, ReceiverDown: true} })
	require.Empty(t, s.Incidents)
}

func TestNewCauseContinuesATimer(t *testing.T) {
	immediate := Cause{Name: "immediate", Topic: "link", Level: Degraded}
	patient := Cause{Name: "patient", Topic: "link", Level: Degraded, VisibleAfter: LongFailureTime}
	hasty := Cause{Name: "hasty", Topic: "link", Level: Degraded, VisibleAfter: StallTimeout}
	worse := Cause{Name: "worse", Topic: "link", Level: Critical, VisibleAfter: StallTimeout}
	other := Cause{Name: "other", Topic: "disk", Level: Degraded, VisibleAfter: StallTimeout}
	cases := []struct {
		name        string
		first       Cause
		firstChecks int
		second      Cause
		want        Level
	}{
		{"of an incident", immediate, 10, patient, Degraded},
		{"of a worse incident", worse, 10, patient, Degraded},
		{"whose wait ends now", patient, 60, hasty, Degraded},
		{"but a blip shortens no wait", immediate, 1, patient, OK},
		{"but not at a higher level", patient, 10, worse, OK},
		{"nor with another topic", immediate, 10, other, OK},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			s := stateAfterChecks(State{}, c.firstChecks, func(int64) Facts { return Facts{Faults: []Cause{c.first}} })
			s = stateAfterChecks(s, 1, func(int64) Facts { return Facts{Faults: []Cause{c.second}} })
			require.Equal(t, c.want, s.Level())
		})
	}
}

func TestLessPatientCauseGetsItsWholeWait(t *testing.T) {
	holds := func(name string, wait time.Duration) func(int64) Facts {
		return func(int64) Facts {
			return Facts{Faults: []Cause{{Name: name, Topic: "link", Level: Degraded, VisibleAfter: wait}}}
		}
	}
	s := stateAfterChecks(State{}, 20, holds("patient", LongFailureTime))

	s = stateAfterChecks(s, int(StallTimeout/CheckInterval), holds("hasty", StallTimeout))
	require.Equal(t, OK, s.Level())

	s = stateAfterChecks(s, 1, holds("hasty", StallTimeout))
	require.Equal(t, Degraded, s.Level())
}

// TestRestoredLogIgnoresLostPositions: new events that get the positions of lost ones keep no incident open.
func TestRestoredLogIgnoresLostPositions(t *testing.T) {
	flow := Key{"crm", string(FlowTopic)}
	s := stateAfterChecks(State{}, 10, func(int64) Facts { return Facts{ReceiverDown: true, FirstUndelivered: 900, Head: 1000} })
	require.True(t, s.Incidents[flow].Open)
	s = stateAfterChecks(s, 3, func(i int64) Facts { return Facts{Successes: 1 + i, FirstUndelivered: 10 + i, Head: 10 + i} })
	require.False(t, s.Incidents[flow].Open)
}

// TestPassingFailuresDelayNoAllClear: at a busy receiver, some event is always waiting for its first retry.
func TestPassingFailuresDelayNoAllClear(t *testing.T) {
	s := stateAfterChecks(State{}, 10, func(int64) Facts { return Facts{ReceiverDown: true} })
	s = stateAfterChecks(s.AfterMessage(s.DueMessage()), 15, func(i int64) Facts { return Facts{Successes: 1 + i, Failing: 3, FailingFor: 8 * second} })
	require.Equal(t, AllClear, s.DueMessage().Kind)
}

// After a discard of all dead events, a running job keeps their incident open.
func TestGrowthAfterADiscardCountsFromZero(t *testing.T) {
	const checksToConfirm = int(ConfirmTime/CheckInterval) + 1
	withDead := func(count int64) func(int64) Facts {
		return func(int64) Facts { return Facts{Dead: count, FirstUndelivered: 100, Head: 100} }
	}
	s := stateAfterChecks(State{}, checksToConfirm, withDead(50))
	s = s.AfterMessage(s.DueMessage())

	s = stateAfterChecks(s, 1, withDead(0))
	s = stateAfterChecks(s, checksToConfirm, withDead(ManyFailures))

	require.Equal(t, Worse, s.DueMessage().Kind)
}

// TestEarlierStateContinues: it has the key backlog, and no count of failing items. Only ManyFailures of those are news.
func TestEarlierStateContinues(t *testing.T) {
	for _, c := range []struct {
		file  string
		facts Facts
		want  MessageKind
	}{
		{"failing", Facts{Successes: 5, Failing: 1, LongFailing: 1, FailingFor: hour, FirstUndelivered: 3, Head: 9}, ""},
		{"failing", Facts{Successes: 5, Failing: ManyFailures, LongFailing: ManyFailures, FailingFor: hour, FirstUndelivered: 3, Head: 20}, Worse},
		{"stalled", Facts{Successes: 5, ReceiverDown: true, Failing: 80, LongFailing: 80, FailingFor: hour, FirstUndelivered: 3, FirstUnread: 83, Head: 602}, ""},
		{"stalled", Facts{Successes: 605, Head: 602}, AllClear},
	} {
		text, err := os.ReadFile("testdata/" + c.file + ".json")
		require.NoError(t, err)
		var s State
		require.NoError(t, json.Unmarshal(text, &s))
		require.Equal(t, c.want, stateAfterChecks(s.AfterStart(), 20, func(int64) Facts { return c.facts }).DueMessage().Kind, "%+v", c)
	}
}

// TestSuspensionConfirmsNoCause: a long gap between two checks confirms no more than a short one.
func TestSuspensionConfirmsNoCause(t *testing.T) {
	l := CheckResult{Stages: map[string]*Facts{"crm": {OldestWaitingID: 1}}, Complete: true, Elapsed: day}
	require.Equal(t, OK, State{}.Advance(l).Advance(l).Level())
}

// TestRandomDays has outages, kills, clock steps and slow checks, and compares the messages with the outages.
func TestRandomDays(t *testing.T) {
	for n := range uint64(testkit.Sized(1, 6)) {
		d := randomDay{scenario: newScenario(t, crm(queue{})), random: rand.New(rand.NewPCG(testkit.Seed(t), n))}
		scale := []time.Duration{minute, 10 * minute, hour}[n%3]
		for d.now < day {
			d.outage(d.randomDuration(scale / 2))
			d.runWithFaults(d.randomDuration(scale))
		}
		require.LessOrEqual(t, len(d.messages), 2*FlapThreshold*int(d.now/FlapResetTime))
		d.retry().setBusy(false).run(2*hour+10*minute).requireLevel(OK, beating)
		require.Equal(t, allClear, d.messages[len(d.messages)-1].text)
		d.writes = 0
		d.run(hour).requireNoWrites()
	}
}

type randomDay struct {
	*scenario
	random *rand.Rand
	owed   int64 // the last item of the last lasting outage
}

func (d *randomDay) randomDuration(mean time.Duration) time.Duration {
	return time.Duration(d.random.ExpFloat64() * float64(mean))
}

// runWithFaults runs with random faults, and checks that no all-clear comes while an outage's work is unfinished.
func (d *randomDay) runWithFaults(length time.Duration) {
	for range length / CheckInterval {
		roll, before := d.random.Float64(), len(d.messages)
		d.setBusy(roll < 0.02)
		if roll > 0.998 {
			[]func() *scenario{d.kill, d.restart}[d.random.IntN(2)]()
			if len(d.selected.items) == 0 || d.random.IntN(5) == 0 {
				d.setClockSkew(time.Duration(d.random.Int64N(int64(2*day))) - day)
			}
		}
		d.step()
		if len(d.messages) > before && d.messages[before].text == allClear && len(d.selected.items) > 0 {
			require.Greater(d.t, d.selected.items[0].position, d.owed, "an all-clear at %v with unfinished work", d.now)
		}
	}
}

func (d *randomDay) outage(length time.Duration) {
	const lasting = 2 * minute
	flow, before := d.state.Incidents[Key{"crm", string(FlowTopic)}], len(d.messages)
	d.alwaysAnswers([]string{"down", "fail", "absent"}[d.random.IntN(3)])
	d.runWithFaults(min(length, lasting))
	if length >= lasting {
		require.NotEmpty(d.t, d.messages, "silence at %v", d.now)
		require.NotEqual(d.t, allClear, d.messages[len(d.messages)-1].text, "silence at %v", d.now)
		require.NotEqual(d.t, d.now, d.lastBeat, "a heartbeat at %v", d.now)
		d.runWithFaults(length - lasting)
		d.owed = d.selected.head
	}
	alarms := 0
	for _, m := range d.messages[before:] {
		if strings.Contains(m.text, Stalled.Name) || strings.Contains(m.text, AllFailing.Name) {
			alarms++
		}
	}
	require.LessOrEqual(d.t, alarms, 1, "%v", d.messages[before:])
	mustAlarmAfter := lasting
	if flow.Occurrences >= FlapThreshold {
		mustAlarmAfter += RelapseAlarmDelay
	}
	if !flow.Open && length >= mustAlarmAfter {
		require.Equal(d.t, 1, alarms, "for the outage that ended at %v", d.now)
	}
	d.alwaysAnswers("ok")
	if d.random.IntN(10) < 7 {
		d.retry()
	}
}
