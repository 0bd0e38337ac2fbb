package deploy

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/consumerstate"
	"outlog/outbox"
	"outlog/store"
)

// Some rules exist both in Go and in SQL. These tests compare the copies after each step of random histories.

var randomTypes = []string{"A1", "A2", "B"}

func TestResultsAgree(t *testing.T) {
	query := `SELECT ` + consumerstate.ResultSQL + ` IS NOT NULL FROM outlog_consumers c, outbox o WHERE c.name = ? AND o.position = ?`

	playRandomHistories(t, func(r *rig, accounts []*account, history string) {
		for _, a := range accounts {
			require.NoError(r, a.readMarks(r.Context(), r.db.Reader()))
		}
		var events []event
		require.NoError(r, scan(r.Context(), r.db.Reader(), 0, r.head, []string{"*"}, func(e event) { events = append(events, e) }))

		for _, a := range accounts {
			for _, e := range events {
				if !e.matchesAny(a.routes) {
					continue
				}
				var isFinished bool
				require.NoError(r, r.db.Reader().QueryRowContext(r.Context(), query, a.Name, e.position).Scan(&isFinished))

				f := familyOf(a, e.eventKind, accounts)
				require.Equal(r, f.finisherOf(e) != nil, isFinished, "event %d at %s after %s", e.position, a.Name, history)
			}
		}
	})
}

func TestRoutesAndOriginsAgree(t *testing.T) {
	query := `
		SELECT view.has_route, view.origin, ` + consumerstate.RoutesEvent("o", "c.types") + `, ` + consumerstate.OriginNameSQL("c") + `
		FROM outlog_consumers c, outlog_timers o JOIN outlog_timer_readers view ON view.id = o.id AND view.consumer = c.name
		WHERE c.name = ? AND o.type = ?`

	playRandomHistories(t, func(r *rig, accounts []*account, history string) {
		for _, a := range accounts {
			for _, eventType := range randomTypes {
				type answer struct {
					hasRoute bool
					origin   string
				}
				var inView, inSQL answer
				row := r.db.Reader().QueryRowContext(r.Context(), query, a.Name, eventType)
				require.NoError(r, row.Scan(&inView.hasRoute, &inView.origin, &inSQL.hasRoute, &inSQL.origin))

				kind := eventKind{eventType, "order"}
				inGo := answer{kind.matchesAny(a.Types), a.originOf(kind)}
				require.Equal(r, [2]answer{inGo, inGo}, [2]answer{inView, inSQL}, "%s at %s after %s", eventType, a.Name, history)
			}
		}
	})
}

// playRandomHistories moves routes between three consumers, which have a pending timer of each type.
func playRandomHistories(t *testing.T, check func(r *rig, accounts []*account, history string)) {
	seed := testkit.Seed(t)
	for number := range uint64(testkit.Sized(10, 60)) {
		r, random := newRig(t), rand.New(rand.NewPCG(seed, number))
		owners := map[string]string{"A1": "a", "A2": "a", "B": "a"}
		history := "release a:A1,A2,B"
		r.play(history)
		r.setTimers()

		for range 20 {
			step := randomStep(random, owners, r.head)
			r.play(step)
			history += "; " + step

			accounts, err := readAccounts(t.Context(), r.db.Reader())
			require.NoError(t, err)
			check(r, accounts, history)
		}
	}
}

func (r *rig) setTimers() {
	for _, eventType := range randomTypes {
		r.update(func(tx *store.Tx) error {
			timer := outbox.Event{AggregateType: "order", AggregateID: "later", Type: eventType, Data: 1, NotBefore: time.Now().Add(time.Hour)}
			_, err := r.log.Append(r.Context(), tx, timer)
			return err
		})
	}
}

// randomStep changes owners if the step is a release.
func randomStep(random *rand.Rand, owners map[string]string, head int64) string {
	eventType := randomTypes[random.IntN(len(randomTypes))]
	owner, position := owners[eventType], random.Int64N(head+1)

	switch random.IntN(10) {
	case 0, 1, 2:
		return fmt.Sprintf("append %s/%d", eventType, random.IntN(2))
	case 3, 4:
		return "work " + owner
	case 5:
		return fmt.Sprintf("fail %s %d", owner, position)
	case 6:
		return fmt.Sprintf("fail %s %d; discard %[1]s %[2]d", owner, position)
	case 7:
		return fmt.Sprintf("reset %s %d", owner, position)
	}

	owners[eventType] = string(rune('a' + random.IntN(3)))
	types := map[string][]string{}
	for _, t := range randomTypes {
		types[owners[t]] = append(types[owners[t]], t)
	}

	step := "release"
	for _, name := range []string{"a", "b", "c"} {
		if len(types[name]) == 0 {
			continue
		}
		routes := strings.Join(types[name], ",")
		if random.IntN(2) == 0 {
			routes = strings.Replace(routes, "A1,A2", "A*", 1)
		}
		step += " " + name + ":" + routes
		if name == owners[eventType] && name != owner {
			step += "<" + owner
		}
	}
	return step
}
