package rules

import (
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"outlog/internal/dev/testkit"
)

// The main test of the rules. This file tells random stories, days_target_test.go plays them event by event, and
// days_user_test.go judges them as a user who knows only the events, `status` and the messages.

var (
	days   = flag.Int("days", testkit.Sized(100, 1000), "how many days TestRandomDaysOfAUser simulates")
	oneDay = flag.Int("day", 0, "simulate only this day, and print its story")
)

// TestRandomDaysOfAUser simulates the troubled hours of many days. `-day N -v` shows one.
func TestRandomDaysOfAUser(t *testing.T) {
	seed := testkit.Seed(t)
	first, last := 1, *days
	if *oneDay != 0 {
		first, last = *oneDay, *oneDay
	}
	broken, messages := map[string][]int{}, map[MessageKind]int{}
	for n := first; n <= last; n++ {
		s := newSimulation(rand.New(rand.NewPCG(seed, uint64(n))))
		s.play()
		for _, kind := range s.kinds {
			messages[kind]++
		}
		for statement := range s.broken {
			broken[statement] = append(broken[statement], n)
		}
		if n == *oneDay {
			t.Log("\n" + strings.Join(s.story, "\n"))
		}
	}
	t.Logf("messages: %v", messages)
	for _, statement := range slices.Sorted(maps.Keys(broken)) {
		list := broken[statement]
		t.Errorf("%s: broken on %d days, such as %v", statement, len(list), list[:min(len(list), 6)])
	}
}

// simulation is a process with a disk, and one or two targets.
type simulation struct {
	random *rand.Rand
	now    time.Duration
	story  []string

	targets      []*target
	disk         Level
	pruningFails bool
	isLinkDown   bool // no message can be sent

	state, saved     State
	savedAt, started time.Duration

	user
}

func pick[T any](s *simulation, of ...T) T { return of[s.random.IntN(len(of))] }

func newSimulation(random *rand.Rand) *simulation {
	s := &simulation{random: random, user: newUser()}
	for _, name := range []string{"crm", "mail"}[:pick(s, 1, 1, 2)] {
		s.targets = append(s.targets, newTarget(s, name))
	}
	return s
}

func (s *simulation) note(format string, args ...any) {
	if *oneDay != 0 {
		s.story = append(s.story, s.now.String()+" "+fmt.Sprintf(format, args...))
	}
}

// play has one or two episodes of some steps, each of which ends with a full repair.
func (s *simulation) play() {
	s.run(time.Minute)
	if s.random.IntN(3) == 0 { // an old warning
		s.act(pick(s, "one fails", "one fails", "one dies"))
		s.run(8 * time.Minute)
	}
	for range 1 + s.random.IntN(2) {
		for range 1 + s.random.IntN(6) {
			s.act(pick(s, "ok", "ok", "down", "down", "broken", "flaky", "fail", "fail", "dead", "slow", "one fails", "one dies",
				"pause", "partial repair", "discard", "restart", "kill", "disk fills", "disk is freed", "link outage"))
			s.run(pick(s, s.randomDuration(20*time.Second, 5*time.Minute), s.randomDuration(5*time.Minute, 40*time.Minute)))
		}
		s.act("disk is freed")
		for _, q := range s.targets {
			q.act("repair")
		}
		s.run(s.randomDuration(4*time.Minute, 15*time.Minute))
	}
}

func (s *simulation) randomDuration(least, most time.Duration) time.Duration {
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), s.random.Float64()))
}

// act does something to the process, to the disk, or to one of the targets.
func (s *simulation) act(what string) {
	switch what {
	case "restart", "kill":
		s.note("> %s", what)
		if what == "restart" && s.disk < Critical {
			s.saved = s.state.AfterStableRun()
		}
		s.state = s.saved.AfterStart()
		s.started = s.now
		s.pruningFails = false
		clear(s.since) // a kill may set the stopwatch back
		for _, q := range s.targets {
			q.streak, q.running = 0, 0
		}
	case "disk fills":
		if s.disk == OK && s.random.IntN(3) > 0 {
			s.setDisk(Degraded)
			s.run(s.randomDuration(20*time.Second, 10*time.Minute))
		}
		s.setDisk(max(s.disk, pick(s, Degraded, Critical, Critical)))
	case "disk is freed":
		s.setDisk(OK)
	case "link outage": // it cuts off a receiver and the recipient of messages together
		s.note("> %s", what)
		q := pick(s, s.targets...)
		s.isLinkDown = true
		q.act("down")
		s.run(s.randomDuration(time.Minute, 30*time.Minute))
		s.isLinkDown = false
		q.act(pick(s, "ok", "slow"))
	default:
		pick(s, s.targets...).act(what)
	}
}

func (s *simulation) setDisk(level Level) {
	s.note("> disk at level %d", level)
	s.disk = level
}

func (s *simulation) run(d time.Duration) {
	for range d / CheckInterval {
		s.now += CheckInterval
		if (s.now-s.started)%time.Minute == 0 {
			s.pruningFails = s.disk == Critical
			s.state = s.state.AfterStableRun()
		}
		for _, q := range s.targets {
			if s.disk < Critical {
				q.arrive()
				q.work()
			}
			q.measure()
		}
		s.state = s.state.Advance(s.checkHealth())
		m := s.state.DueMessage()
		if s.isLinkDown {
			m = Message{}
			clear(s.since) // the user's patience counts from the link's return
		}
		s.judge(m)
		if m.Kind != "" {
			s.state = s.state.AfterMessage(m)
		}
		if s.disk < Critical && s.state.NeedsSaving(s.saved, s.now-s.savedAt, s.now-s.started) {
			s.saved, s.savedAt = s.state, s.now
		}
	}
}

// checkHealth follows health.Facts.observe and the catalogue.
func (s *simulation) checkHealth() CheckResult {
	l := CheckResult{Stages: map[string]*Facts{"disk": {}}, Complete: s.disk < Critical, Elapsed: CheckInterval}
	l.Stages["disk"].fault("filling", s.disk == Degraded)
	l.Stages["disk"].fault("full", s.disk == Critical)
	if !l.Complete {
		return l
	}
	for _, q := range s.targets {
		l.Stages[q.name] = &q.facts
	}
	if s.pruningFails {
		l.Stages["pruning"] = &Facts{Faults: []Cause{{Name: "pruning fails", Topic: "pruning", Level: Degraded, VisibleAfter: 2 * time.Minute}}}
	}
	return l
}
