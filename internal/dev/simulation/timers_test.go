//go:build unix

package simulation

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestReminderLives judges the real service by the manual's page on reminders. The target mail takes their type,
// and the target crm is an archive of all types.
func TestReminderLives(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	seed := testkit.Seed(t)

	for n := range max(1, *simulationCount/2) {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			s := &reminderSimulation{simulation: newSimulation(t, 0, rand.New(rand.NewPCG(seed, uint64(n))))}
			s.start()
			s.backUp()

			for range stepsPerSimulation {
				s.writeSome()
				step := reminderSteps[s.random.IntN(len(reminderSteps))]
				s.stepNames = append(s.stepNames, step.name)
				step.do(s)
			}

			s.awaitDue()
			s.sendTheRestEarly()
			s.service.stop()
			s.outlog(s.folder, "verify")
			for _, target := range s.targets {
				s.checkReceiver(target)
			}
		})
	}
}

var reminderSteps = []struct {
	name string
	do   func(*reminderSimulation)
}{
	{"wait", (*reminderSimulation).awaitDue},
	{"downtime", func(s *reminderSimulation) { s.whileDown(s.service.stop, s.sleepUntilDue) }},
	{"kill", func(s *reminderSimulation) { s.whileDown(s.service.kill, s.sleepUntilDue) }},
	{"lose the directory", func(s *reminderSimulation) { s.whileDown(s.service.kill, s.loseLog) }},
	{"back up", func(s *reminderSimulation) { s.backUp() }},
	{"restore", func(s *reminderSimulation) { s.whileDown(s.service.stop, s.restoreLog) }},
	{"prune", func(s *reminderSimulation) { s.outlog(s.folder, "prune", "--through", "1000000000") }},
	{"rename the target", (*reminderSimulation).renameMail},
	{"lose the type for a while", (*reminderSimulation).loseType},
	{"discard", (*reminderSimulation).discardOne},
}

type reminderSimulation struct {
	*simulation
	rows   []*writtenRow // by the number in the payload
	isDown bool
}

// fate says whether a row's event must arrive.
type fate int

const (
	mustArrive fate = iota
	isSuperseded
	isDiscarded
	mayArrive // It was cancelled at the last moment, or outlog has lost the record of its discard.
)

type writtenRow struct {
	aggregate        string
	writtenAt, dueAt time.Time // dueAt is writtenAt without a delay
	fate             fate
}

func (r *writtenRow) isForTomorrow() bool { return r.dueAt.Sub(r.writtenAt) > time.Hour }

const (
	noDelay  = time.Duration(0)
	tomorrow = 24 * time.Hour
)

// writeSome commits events, reminders, moves and cancellations for a few aggregates.
func (s *reminderSimulation) writeSome() {
	for range 1 + s.random.IntN(4) {
		soon := time.Duration(1+s.random.IntN(300)) * time.Millisecond
		delays := []time.Duration{noDelay, soon, soon, tomorrow}
		s.write(fmt.Sprint("order-", s.random.IntN(5)), delays[s.random.IntN(len(delays))], s.random.IntN(3) == 0)
	}
}

func (s *reminderSimulation) write(aggregate string, delay time.Duration, supersedes bool) {
	now := time.Now()
	headers := map[string]string{}
	if delay > 0 {
		headers["not_before"] = now.Add(delay).UTC().Format(time.RFC3339Nano)
	}
	if supersedes {
		headers["outlog_supersedes"] = now.UTC().Format(time.RFC3339Nano)
		s.supersede(aggregate, now)
	}

	headersJSON, err := json.Marshal(headers)
	require.NoError(s.t, err)
	n := len(s.rows)
	s.apps[0].exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, headers) VALUES ('order', ?, 'Paid', ?, ?, ?)`,
		aggregate, payloadOf(n), randomKey(n), string(headersJSON))
	s.rows = append(s.rows, &writtenRow{aggregate: aggregate, writtenAt: now, dueAt: now.Add(delay)})
}

func (s *reminderSimulation) supersede(aggregate string, at time.Time) {
	for _, row := range s.rows {
		if row.aggregate != aggregate || !row.dueAt.After(at) || row.fate == isSuperseded {
			continue
		}

		isCertain := row.isForTomorrow() || (s.isDown && row.fate == mustArrive && row.dueAt.Sub(at) > time.Millisecond)
		if isCertain {
			row.fate = isSuperseded
		} else {
			row.fate = mayArrive
		}
	}
}

// whileDown ends the service, lets the application write before and after do, and starts the service again.
func (s *reminderSimulation) whileDown(end, do func()) {
	end()
	s.isDown = true
	s.writeSome()
	s.writeSome()
	do()
	s.writeSome()
	s.isDown = false
	s.start()
}

func (s *reminderSimulation) sleepUntilDue() {
	for _, row := range s.rows {
		if !row.isForTomorrow() {
			time.Sleep(time.Until(row.dueAt))
		}
	}
}

func (s *reminderSimulation) loseLog() {
	s.loseDirectory()
	s.forgetDiscards()
}

func (s *reminderSimulation) restoreLog() {
	s.outlog(s.folder, "restore", s.backup, "--yes", "--app", "keep")
	s.forgetDiscards()
}

func (s *reminderSimulation) forgetDiscards() {
	for _, row := range s.rows {
		if row.fate == isDiscarded {
			row.fate = mayArrive
		}
	}
}

// renameMail alternates between two names, so that `formerly` also fits each backup.
func (s *reminderSimulation) renameMail() {
	mail := s.targets[1]
	if mail.name == "mail" {
		mail.name, mail.formerly = "post", "mail"
	} else {
		mail.name, mail.formerly = "mail", "post"
	}
	s.reloadTargets()
}

func (s *reminderSimulation) reloadTargets() {
	s.configure()
	s.outlog(s.folder, "reload")
}

// loseType lets a reminder fire while only the archive takes its type.
func (s *reminderSimulation) loseType() {
	archive, mail := s.targets[0], s.targets[1]
	reminder := len(s.rows)
	s.write(fmt.Sprint("lost-", reminder), 500*time.Millisecond, false)
	s.awaitImport()

	mail.types = "Other"
	s.reloadTargets()
	s.awaitArrival(archive, reminder)
	mail.types = "Paid"
	s.reloadTargets()
}

func (s *reminderSimulation) discardOne() {
	s.awaitDue()
	i := slices.IndexFunc(s.rows, func(row *writtenRow) bool { return row.isForTomorrow() && row.fate == mustArrive })
	if i < 0 {
		return
	}

	s.outlog(s.folder, "discard", "order/"+s.rows[i].aggregate, "--delayed", "--reason", "test")
	for _, row := range s.rows {
		if row.aggregate == s.rows[i].aggregate && row.isForTomorrow() && row.fate != isSuperseded {
			row.fate = isDiscarded
		}
	}
}

// awaitImport returns when all rows are imported.
func (s *reminderSimulation) awaitImport() {
	marker := len(s.rows)
	s.write(fmt.Sprint("marker-", marker), noDelay, false)
	s.awaitArrival(s.targets[1], marker)
}

// awaitDue waits for all events except the reminders for tomorrow, which therefore must block none.
func (s *reminderSimulation) awaitDue() {
	s.awaitImport()
	s.awaitAll(func(row *writtenRow) bool { return !row.isForTomorrow() })
}

func (s *reminderSimulation) awaitAll(isSelected func(*writtenRow) bool) {
	for n, row := range s.rows {
		if row.fate == mustArrive && isSelected(row) {
			s.awaitArrival(s.targets[0], n)
			s.awaitArrival(s.targets[1], n)
		}
	}
}

func (s *reminderSimulation) awaitArrival(target *receiver, n int) {
	for deadline := time.Now().Add(testkit.Limit); ; time.Sleep(5 * time.Millisecond) {
		if _, hasArrived := target.acceptedEvents()[n]; hasArrived {
			return
		}
		require.True(s.t, time.Now().Before(deadline), "%s has not got row %d: %+v", target.name, n, s.rows[n])
	}
}

// sendTheRestEarly retries each reminder that outlog lists as delayed.
func (s *reminderSimulation) sendTheRestEarly() {
	s.sleepUntilDue()
	for _, target := range s.targets {
		for _, a := range target.allArrivals() {
			require.False(s.t, s.rows[a.Payload.N].isForTomorrow(), "%s got row %d before its time", target.name, a.Payload.N)
		}
	}

	listed := s.outlog(s.folder, "deliveries", "--state", "delayed", "--target", "crm", "--limit", "1000", "--json")
	for line := range strings.Lines(listed) {
		var delayed struct {
			EventID string    `json:"event_id"`
			Until   time.Time `json:"delayed_until"`
		}
		require.NoError(s.t, json.Unmarshal([]byte(line), &delayed))
		if time.Until(delayed.Until) > time.Hour {
			s.outlog(s.folder, "retry", delayed.EventID)
		}
	}
	s.awaitAll((*writtenRow).isForTomorrow)
}

// checkReceiver requires one id for each row, no cancelled event, and that no row has overtaken an event of its
// aggregate that was due when the row was written.
func (s *reminderSimulation) checkReceiver(target *receiver) {
	ids := map[int]string{}
	var firstArrivals []int
	for _, a := range target.allArrivals() {
		n := a.Payload.N
		require.Contains(s.t, []fate{mustArrive, mayArrive}, s.rows[n].fate, "%s got the cancelled row %d", target.name, n)
		if _, isRepeat := ids[n]; !isRepeat {
			ids[n] = a.EventID
			firstArrivals = append(firstArrivals, n)
		}
		require.Equal(s.t, ids[n], a.EventID, "row %d has two ids", n)
	}

	for i, first := range firstArrivals {
		for _, second := range firstArrivals[i+1:] {
			isOvertaken := s.rows[first].aggregate == s.rows[second].aggregate && s.rows[second].dueAt.Before(s.rows[first].writtenAt)
			require.False(s.t, isOvertaken, "%s got row %d before row %d", target.name, first, second)
		}
	}
}
