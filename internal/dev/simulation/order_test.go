//go:build unix

package simulation

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestOrderLives has an operator steer one target during backlogs and failures. No event is accepted
// after a newer one of its aggregate unless it was delayed or resent, no event is missing that the
// operator has not skipped, and no delayed event arrives before the operator has asked for it.
func TestOrderLives(t *testing.T) {
	onlyWholeOrSoak(t)
	t.Parallel()
	seed := testkit.Seed(t)

	for n := range max(min(*simulationCount, 3), *simulationCount/3) {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			sim := newOrderSimulation(t, rand.New(rand.NewPCG(seed, uint64(n))))

			// Each round runs all actions in a random order.
			for range testkit.Sized(1, 2) {
				for _, i := range sim.random.Perm(len(operatorActions)) {
					action := operatorActions[i]
					sim.stepNames = append(sim.stepNames, action.name)
					action.do(sim)
					sim.checkOrder()
				}
			}

			sim.checkIdle()
			sim.service.stop()
			sim.checkOrder()
			sim.outlog(sim.folder, "verify")
		})
	}
}

var operatorActions = []struct {
	name string
	do   func(*orderSimulation)
}{
	{"commit", (*orderSimulation).commit},
	{"wider types", (*orderSimulation).widenTypes},
	{"reset", (*orderSimulation).reset},
	{"resend and retry", (*orderSimulation).resend},
	{"delay", (*orderSimulation).delay},
	{"delay", (*orderSimulation).delay},
	{"end a delay", (*orderSimulation).endDelay},
	{"receiver fails", func(s *orderSimulation) {
		s.crm.setBehaviour(forSomeEvents(status(http.StatusInternalServerError, "")))
		s.commit()
	}},
	{"kill", func(s *orderSimulation) { s.commit(); s.restart(func() {}); s.drain() }},
	{"rest", (*orderSimulation).checkIdle},
}

// orderSimulation is a simulation with one application and one target.
type orderSimulation struct {
	*simulation
	app      *application
	crm      *receiver
	delayed  []int        // the ledger's indexes of the events that wait for their time
	withheld map[int]bool // those, and the ones that were cancelled or skipped
	resent   map[int]bool
}

func newOrderSimulation(t *testing.T, random *rand.Rand) *orderSimulation {
	sim := newSimulation(t, 0, random)
	s := &orderSimulation{simulation: sim, app: sim.apps[0], crm: sim.targets[0], withheld: map[int]bool{}, resent: map[int]bool{}}
	s.targets = s.targets[:1]
	s.setTypes("*")
	s.start()
	return s
}

func (s *orderSimulation) setTypes(types string) {
	text := fmt.Sprintf("database: %s\nhttp: 127.0.0.1:0\ndeliver:\n  crm: { webhook: %q, types: %q, concurrency: 4, attempts: 1000, backoff: 20ms..200ms }\n",
		filepath.Base(s.app.path), s.crm.url, types)
	require.NoError(s.t, os.WriteFile(filepath.Join(s.folder, "outlog.yaml"), []byte(text), 0o600))
}

// add commits an event of each kind for one aggregate, and returns the ledger's index of the last.
func (s *orderSimulation) add(aggregate string, kinds ...string) int {
	for _, kind := range kinds {
		n, e := s.addToLedger(s.app)
		e.aggregate, e.kind = aggregate, kind
		s.app.insert(nil, e, n, payloadOf(n))
	}
	return len(s.ledger) - 1
}

func (s *orderSimulation) commit() {
	s.app.exec(`BEGIN IMMEDIATE`)
	for range 5 + s.random.IntN(20) {
		n, e := s.addToLedger(s.app)
		s.app.insert(nil, e, n, payloadOf(n))
	}
	s.app.exec(`COMMIT`)
}

// query reads one value from the log.
func (s *orderSimulation) query(value any, query string, args ...any) {
	db, err := sql.Open("sqlite", "file:"+filepath.Join(s.dataDir(), "outlog.db")+"?mode=ro&_pragma=busy_timeout(60000)")
	require.NoError(s.t, err)
	defer db.Close()
	require.NoError(s.t, db.QueryRow(query, args...).Scan(value))
}

func (s *orderSimulation) queryInt(query string) (n int64) {
	s.query(&n, query)
	return n
}

const eventsAndTimers = `(SELECT event_id, payload FROM outbox UNION ALL SELECT event_id, payload FROM outlog_timers)`

func (s *orderSimulation) awaitImport() {
	s.await("the import", testkit.Limit, func() bool { return s.queryInt(`SELECT count(*) FROM `+eventsAndTimers) == int64(len(s.ledger)) })
}

// idOf returns the id of the ledger's event n.
func (s *orderSimulation) idOf(n int) (id string) {
	s.awaitImport()
	s.query(&id, `SELECT event_id FROM `+eventsAndTimers+` WHERE CAST(payload AS TEXT) ->> 'n' = ?`, n)
	return id
}

// drain repairs the receiver, ends all delays, and waits until the target has finished every event.
func (s *orderSimulation) drain() {
	s.crm.setBehaviour(healthy)
	for len(s.delayed) > 0 {
		s.endDelay()
	}
	s.awaitImport()
	s.await("the target to finish", testkit.Limit, func() bool {
		return s.queryInt(`
			SELECT position = (SELECT count(*) FROM outbox) AND NOT EXISTS (SELECT 1 FROM outlog_parked)
				AND NOT EXISTS (SELECT 1 FROM outlog_timers WHERE cancelled_at IS NULL)
			FROM outlog_consumers`) == 1
	})
	require.Empty(s.t, s.missingEvents())
}

// checkIdle checks that a target with nothing to send makes no checkpoints.
func (s *orderSimulation) checkIdle() {
	s.drain()
	const checkpoint = `SELECT checkpoint FROM outlog_consumers`
	before := s.queryInt(checkpoint)
	time.Sleep(300 * time.Millisecond)
	require.Equal(s.t, before, s.queryInt(checkpoint))
}

// slowly is a receiver that needs some time for each event.
var slowly = behaviour{respond: func(http.ResponseWriter, *http.Request, arrival) bool {
	time.Sleep(10 * time.Millisecond)
	return true
}}

// widenTypes adds a type during a backlog, in which one busy aggregate holds the cursor back. It then
// follows the warning's advice, after which nothing is missing.
func (s *orderSimulation) widenTypes() {
	s.drain()
	s.setTypes("Paid")
	s.outlog(s.folder, "reload")
	s.crm.setBehaviour(slowly)
	first := len(s.ledger)
	s.app.exec(`BEGIN IMMEDIATE`)
	s.add(fmt.Sprint("busy-", first), slices.Repeat([]string{"Paid"}, 60)...)
	for i := range 60 {
		s.add(fmt.Sprint("order-", first, "-", i%30), "Placed", "Paid")
	}
	s.app.exec(`COMMIT`)
	sent := s.crm.requestCount() + 10 + s.random.IntN(30)
	s.await("some deliveries", testkit.Limit, func() bool { return s.crm.requestCount() >= sent })
	s.setTypes("*")
	var reloaded struct{ Warnings []string }
	require.NoError(s.t, json.Unmarshal([]byte(s.outlog(s.folder, "reload", "--json")), &reloaded))
	s.checkOrder()

	dead := s.queryInt(`SELECT count(*) FROM outlog_parked WHERE state = 'dead'`)
	if dead == 0 {
		require.Empty(s.t, reloaded.Warnings)
		s.drain()
		return
	}
	require.Len(s.t, reloaded.Warnings, 1)
	require.Contains(s.t, reloaded.Warnings[0], fmt.Sprintf("holds %d earlier event", dead))

	for n, e := range s.ledger[first:] {
		s.resent[first+n] = e.kind == "Placed"
	}
	advice := strings.Fields(strings.Split(reloaded.Warnings[0], "`")[1])
	s.outlog(s.folder, advice[1:]...)
	s.drain()
}

// reset skips a backlog while the receiver hangs, and commits more before the reset can be carried out.
func (s *orderSimulation) reset() {
	free := make(chan struct{})
	s.crm.setBehaviour(behaviour{respond: func(http.ResponseWriter, *http.Request, arrival) bool { <-free; return true }})
	defer s.crm.setBehaviour(slowly)
	s.commit()
	s.awaitImport()
	s.outlog(s.folder, "targets", "reset", "crm", "--to", "now", "--no-wait")
	for n, e := range s.ledger {
		e.mayLack = !slices.Contains(s.delayed, n)
	}
	s.commit()
	s.awaitImport()
	close(free)
	s.await("the reset", testkit.Limit, func() bool { return s.queryInt(`SELECT count(*) FROM outlog_requests WHERE done_at = 0`) == 0 })
}

// resend sends an event again while the next one of its aggregate fails, and retries that one.
func (s *orderSimulation) resend() {
	aggregate := fmt.Sprint(healthyAggregate, len(s.ledger))
	first := s.add(aggregate, "Paid")
	id := s.idOf(first)
	s.await("the first event", testkit.Limit, func() bool { return strings.Contains(s.outlog(s.folder, "explain", id, "--json"), `"state":"applied"`) })
	s.crm.setBehaviour(behaviour{respond: func(w http.ResponseWriter, r *http.Request, a arrival) bool {
		if a.Payload.N == first+1 {
			w.WriteHeader(http.StatusInternalServerError)
			return false
		}
		return slowly.respond(w, r, a)
	}})
	second := s.idOf(s.add(aggregate, "Paid"))
	s.await("its failure", testkit.Limit, func() bool {
		return strings.Contains(s.outlog(s.folder, "explain", second, "--json"), `"failing":true`)
	})
	s.add(aggregate, "Paid")
	s.resent[first] = true
	s.outlog(s.folder, "resend", "--target", "crm", id)
	s.outlog(s.folder, "retry", second)
	other := s.add(fmt.Sprint(healthyAggregate, len(s.ledger)), "Paid")
	s.await("another aggregate's event", testkit.Limit, func() bool { _, ok := s.crm.acceptedEvents()[other]; return ok })
}

// delay commits an event for next week, with another after it, and checks that no selection of many
// events takes it.
func (s *orderSimulation) delay() {
	n, e := s.addToLedger(s.app)
	headers := fmt.Sprintf(`{"not_before":%q}`, time.Now().Add(7*24*time.Hour).UTC().Format(time.RFC3339))
	s.app.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers) VALUES ('order', ?, ?, ?, ?)`, e.aggregate, e.kind, payloadOf(n), headers)
	s.delayed = append(s.delayed, n)
	s.withheld[n] = true
	s.add(e.aggregate, "Paid")
	s.awaitImport()
	s.outlog(s.folder, "retry", "--all")
	s.outlog(s.folder, "retry", "--target", "crm")
}

// endDelay sends any delayed event now, or cancels it.
func (s *orderSimulation) endDelay() {
	if len(s.delayed) == 0 {
		return
	}
	i := s.random.IntN(len(s.delayed))
	n := s.delayed[i]
	s.delayed = slices.Delete(s.delayed, i, i+1)
	if s.random.IntN(2) == 0 {
		s.ledger[n].mayLack = true
		require.Equal(s.t, "1 discarded\n", s.outlog(s.folder, "discard", s.idOf(n), "--reason", "paid already"))
		return
	}
	s.checkOrder()
	s.withheld[n] = false
	s.resent[n] = true
	require.Equal(s.t, "1 retried\n", s.outlog(s.folder, "retry", s.idOf(n)))
}

// checkOrder compares the accepted events with the ledger. An event may repeat the last one of its
// aggregate, as after a kill.
func (s *orderSimulation) checkOrder() {
	last := map[string]int{}
	for _, a := range s.crm.allArrivals() {
		n := a.Payload.N
		require.False(s.t, s.withheld[n], "event %d must not be sent", n)
		if !a.accepted {
			continue
		}
		if !s.resent[n] {
			require.LessOrEqual(s.t, last[a.AggregateID], n, "the events of %s are out of order", a.AggregateID)
		}
		last[a.AggregateID] = max(last[a.AggregateID], n)
	}
}
