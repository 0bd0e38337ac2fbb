//go:build unix

package simulation

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestRapidDeployments runs one step of TestDeploymentLives for longer. Kills excuse some repeats, so the case
// without them is the strictest.
func TestRapidDeployments(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	seed := testkit.Seed(t)

	for n, plan := range []rolloutPlan{
		{name: "stops", changes: 30},
		{name: "kills", changes: 30, hasKills: true},
	} {
		t.Run(plan.name, func(t *testing.T) {
			t.Parallel()
			sim := newSimulation(t, 0, rand.New(rand.NewPCG(seed, uint64(n))))
			sim.start()

			sim.rollOut(plan)

			sim.repairAndDrain()
			sim.service.stop()
			sim.checkArrivals()
		})
	}
}

// renameRapidly is a short rollout.
func (sim *simulation) renameRapidly() {
	sim.rollOut(rolloutPlan{changes: 4, hasKills: sim.random.IntN(2) == 0})
}

type rolloutPlan struct {
	name     string
	changes  int
	hasKills bool
}

// rollout is a series of rapid renames of the target that sends reminders, while these are booked, become due
// and are cancelled. All its targets send to one receiver.
type rollout struct {
	rolloutPlan
	sim    *simulation
	mailer *receiver
	prefix string // of the targets' names
	names  int

	current   release
	mayRepeat []bool // for each configuration, whether a kill has led to it

	expected, cancelled []int // indexes in the ledger
	lastDueAt           time.Time
}

// release has the name of the target that sends reminders.
type release struct{ sender, formerly string }

// booking is a reminder that may be cancelled.
type booking struct {
	n     int
	dueAt time.Time
}

// rollOut runs a rollout. Each reminder must arrive, unless it was cancelled: then it must not. It may arrive
// twice only across a kill.
func (sim *simulation) rollOut(plan rolloutPlan) {
	sim.repairAndDrain()
	r := &rollout{rolloutPlan: plan, sim: sim, mailer: newReceiver(sim.t, "", ""), prefix: fmt.Sprint("remind", len(sim.ledger))}
	r.mailer.setBehaviour(behaviour{respond: func(http.ResponseWriter, *http.Request, arrival) bool {
		time.Sleep(80 * time.Millisecond) // Many changes then meet a request in flight.
		return true
	}})
	sim.restart(func() { r.configure(release{sender: r.newName()}) })

	for range plan.changes {
		for _, maxDelay := range []time.Duration{time.Millisecond, 100 * time.Millisecond, time.Second, time.Second} {
			r.expected = append(r.expected, r.book(r.randomDuration(maxDelay)).n)
		}
		toSupersede, toDiscard := r.book(1500*time.Millisecond), r.book(1500*time.Millisecond)
		time.Sleep(r.randomDuration(60 * time.Millisecond))

		r.change()
		r.deploy(toDiscard)
		r.supersede(toSupersede)
	}

	r.awaitReminders()
	sim.outlog(sim.folder, "verify")
	sim.restart(r.removeTargets)
	r.checkArrivals()
}

func (r *rollout) newName() string {
	r.names++
	return fmt.Sprint(r.prefix, "-", r.names)
}

func (r *rollout) randomDuration(limit time.Duration) time.Duration {
	return time.Duration(r.sim.random.Int64N(int64(limit)))
}

// change writes the next configuration, which renames the target, or goes back to its last name.
func (r *rollout) change() {
	if r.current.formerly != "" && r.sim.random.IntN(3) == 0 {
		r.configure(release{sender: r.current.formerly})
		return
	}
	r.configure(release{sender: r.newName(), formerly: r.current.sender})
}

// configure writes outlog.yaml. The URL tells the receiver under which configuration a request was sent.
func (r *rollout) configure(next release) {
	url := fmt.Sprint(r.mailer.url, "/", len(r.mayRepeat))
	r.sim.stepNames = append(r.sim.stepNames, fmt.Sprintf("%d: %v", len(r.mayRepeat), next))
	r.current = next
	r.mayRepeat = append(r.mayRepeat, false)

	r.sim.configureWith(slices.Concat(r.sim.targets, []*receiver{
		{name: next.sender, formerly: next.formerly, types: "Due", url: url, timeout: testkit.Limit},
	}))
}

// deploy applies the configuration by a reload or a restart. It may also interrupt a reload.
func (r *rollout) deploy(toDiscard booking) {
	sim := r.sim
	if sim.random.IntN(3) > 0 {
		sim.service.signal(syscall.SIGHUP)
		time.Sleep(r.randomDuration(40 * time.Millisecond))
	}

	isRestart := sim.random.IntN(3) > 0
	if isRestart {
		r.stopOrKill()
		r.discard(toDiscard)
	} else {
		r.expected = append(r.expected, toDiscard.n)
	}

	if isRestart {
		sim.start()
		return
	}
	sim.service.signal(syscall.SIGHUP)
	sim.outlog(sim.folder, "reload")
}

func (r *rollout) stopOrKill() {
	if !r.hasKills || r.sim.random.IntN(2) == 0 {
		r.sim.service.stop()
		return
	}
	r.sim.service.kill()
	r.mayRepeat[len(r.mayRepeat)-1] = true
}

// book commits a reminder.
func (r *rollout) book(delay time.Duration) booking {
	n, e := r.sim.addToLedger(r.sim.randomApp())
	e.aggregate = fmt.Sprint("reminder-", n)
	e.kind = "Due"

	dueAt := time.Now().Add(delay)
	r.insert(n, "not_before", dueAt)
	if dueAt.After(r.lastDueAt) {
		r.lastDueAt = dueAt
	}
	return booking{n: n, dueAt: dueAt}
}

func (r *rollout) insert(n int, header string, at time.Time) {
	e := r.sim.ledger[n]
	e.app.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, headers)
		VALUES ('order', ?, ?, ?, ?, json_object(?, ?))`,
		e.aggregate, e.kind, payloadOf(n), e.app.key(n), header, at.UTC().Format(time.RFC3339Nano))
}

// supersede cancels a reminder as the application does.
func (r *rollout) supersede(b booking) {
	reminder := r.sim.ledger[b.n]
	n, e := r.sim.addToLedger(reminder.app)
	e.aggregate = reminder.aggregate
	e.kind = "Cancelled"

	r.insert(n, "outlog_supersedes", time.Now())
	r.recordCancellation(b)
}

// discard cancels a reminder as an operator does. That changes nothing if it is due, or not imported yet.
func (r *rollout) discard(b booking) {
	_, aggregateID := r.sim.ledger[b.n].delivered()
	output, _ := r.sim.command(r.sim.folder, "discard", "order/"+aggregateID, "--delayed", "--reason", "test", "--json").Output()

	var result struct{ Discarded int }
	if json.Unmarshal(output, &result) != nil || result.Discarded == 0 {
		r.expected = append(r.expected, b.n)
		return
	}
	r.recordCancellation(b)
}

// recordCancellation notes that a reminder must not arrive. After a cancellation at the last moment, it may.
func (r *rollout) recordCancellation(b booking) {
	const lastMoment = 200 * time.Millisecond
	r.sim.ledger[b.n].mayLack = true
	if time.Until(b.dueAt) > lastMoment {
		r.cancelled = append(r.cancelled, b.n)
	}
}

// awaitReminders waits for the expected reminders, and for one that is due after all cancelled ones.
func (r *rollout) awaitReminders() {
	r.expected = append(r.expected, r.book(time.Until(r.lastDueAt)+100*time.Millisecond).n)

	for deadline := time.Now().Add(testkit.Limit); len(r.expected) > 0; time.Sleep(5 * time.Millisecond) {
		require.True(r.sim.t, time.Now().Before(deadline), "the reminders %v have not arrived", r.expected)
		got := r.mailer.acceptedEvents()
		r.expected = slices.DeleteFunc(r.expected, func(n int) bool {
			_, hasArrived := got[n]
			return hasArrived
		})
	}
}

// removeTargets takes the rollout's targets out of the configuration and the log. outlog must be stopped.
func (r *rollout) removeTargets() {
	sim := r.sim
	sim.configure()
	for line := range strings.Lines(sim.outlog(sim.folder, "targets", "--json")) {
		var target struct{ Name string }
		require.NoError(sim.t, json.Unmarshal([]byte(line), &target))
		if strings.HasPrefix(target.Name, r.prefix) {
			sim.outlog(sim.folder, "targets", "remove", target.Name)
		}
	}
}

func (r *rollout) checkArrivals() {
	t := r.sim.t
	sentUnder := map[int][]int{}
	for _, a := range r.mailer.allArrivals() {
		var configuration int
		_, err := fmt.Sscanf(a.path, "/%d", &configuration)
		require.NoError(t, err)
		require.NotContains(t, r.cancelled, a.Payload.N, "configuration %d sent a cancelled reminder", configuration)
		sentUnder[a.Payload.N] = append(sentUnder[a.Payload.N], configuration)
	}

	for n, configurations := range sentUnder {
		slices.Sort(configurations)
		for i := 1; i < len(configurations); i++ {
			first, second := configurations[i-1], configurations[i]
			require.Contains(t, r.mayRepeat[first:second+1], true,
				"reminder %d was sent under configurations %d and %d, without a kill", n, first, second)
		}
	}
	t.Logf("%d reminders arrived in %d requests, and none of %d cancelled ones", len(sentUnder), r.mailer.requestCount(), len(r.cancelled))
}
