package headquarters_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/health"
	"outlog/internal/engine/retention"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// life is a fleet with a ledger that is kept without asking outlog.
type life struct {
	t      *testing.T
	random *rand.Rand
	h      *collector
	at     broker.NATS // where headquarters collects
	full   atomic.Bool // headquarters' disk is
	stores []*business
	sales  int
	booked []string // the site and payload of each event that headquarters must have
}

// business is one site and what the ledger says about it.
type business struct {
	*shop
	dir, token string
	number     uint64 // its application numbers its events from 1
	broken     atomic.Pointer[node.Reason]

	imported, missing int64
}

// TestRandomFleetLives runs each fault once, in random order and at a random site, over both kinds
// of hub. After each, the site list must agree with the ledger.
func TestRandomFleetLives(t *testing.T) {
	for _, kind := range []string{"external", "built-in"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			l := &life{t: t, random: rand.New(rand.NewPCG(testkit.Seed(t), uint64(len(kind)))), at: ownHub}
			if kind == "external" {
				l.at = newHub(t, server.Options{MaxPayload: 64 << 10}).nats()
			}
			l.startHeadquarters(t.TempDir())
			for i := range 3 {
				b := &business{shop: &shop{name: fmt.Sprint("shop-", i)}}
				if kind == "built-in" {
					b.token = l.h.invite(b.name, l.h.hub)
				}
				l.start(b, t.TempDir())
				l.stores = append(l.stores, b)
			}
			steps := []func(*business){l.replaceBox, l.loseBacklog, l.loseAndImportAgain, l.restoreOlderBackup, l.cloneImage, l.sendLargeEvent,
				l.breakSource, l.refuseEvent, l.restoreHeadquarters}
			for _, i := range l.random.Perm(len(steps)) {
				b := l.stores[l.random.IntN(len(l.stores))]
				t.Logf("step %d at %s", i, b.name)
				l.deliver(b, 1+l.random.IntN(3))
				l.agree()
				steps[i](b)
				l.agree()
			}
		})
	}
}

func (l *life) startHeadquarters(dir string) {
	l.h = collect(l.t, dir, l.at, headquarters.Options{}, func(h *collector) {
		h.log.Admit(func(context.Context) error {
			if l.full.Load() {
				return fmt.Errorf("%w: no room", store.ErrUnavailable)
			}
			return nil
		})
	})
	if l.at.Listen != "" {
		l.at.Listen = l.h.hub
	}
}

func (l *life) start(b *business, dir string, prepare ...func(*shop)) {
	b.dir = dir
	b.shop = open(l.t, b.name, broker.NATS{URL: l.at.URL}, node.Options{Dir: dir, Join: b.token, NoBroker: true}, append(prepare, func(s *shop) {
		s.node.AddReasons(func(context.Context) []node.Reason {
			if r := b.broken.Load(); r != nil {
				return []node.Reason{*r}
			}
			return nil
		})
	})...)
}

// sell appends n different sales, whose ids are their numbers at the site.
func (l *life) sell(b *business, n int) (events []outbox.Event) {
	for range n {
		l.sales++
		b.number++
		events = append(events, outbox.Event{ID: ulid.MustNew(b.number, nil).String(), AggregateType: "order", AggregateID: "1", Type: "Sold", Payload: fmt.Appendf(nil, `{"sale":%d}`, l.sales)})
	}
	receive(b.shop, events)
	return events
}

func receive(s *shop, events []outbox.Event) {
	require.NoError(s.t, s.node.Update(s.t.Context(), func(tx *store.Tx) error {
		for _, e := range events {
			if _, err := s.node.Log().Receive(s.t.Context(), tx, outbox.Received{Event: e}); err != nil {
				return err
			}
		}
		return nil
	}))
}

func (l *life) book(b *business, events []outbox.Event) []outbox.Event {
	for _, e := range events {
		l.booked, b.imported = append(l.booked, b.name+" "+string(e.Payload)), b.imported+1
	}
	return events
}

func (l *life) deliver(b *business, n int) []outbox.Event { return l.book(b, l.sell(b, n)) }

// agree waits until headquarters' log, site list and warnings say what the ledger says.
func (l *life) agree() {
	l.t.Helper()
	require.EventuallyWithT(l.t, func(c *assert.CollectT) {
		lost := false
		for _, b := range l.stores {
			want, s := headquarters.Current, l.h.site(b.name)
			if b.missing > 0 {
				want, lost = headquarters.Incomplete, true
			}
			assert.Equal(c, []any{want, b.imported, b.missing, int64(0)}, []any{s.State, s.Events, s.MissingEvents, s.LagEvents}, "%+v", s)
			assert.NoError(c, drained(b.shop))
		}
		assert.Equal(c, lost, strings.Contains(l.h.reasons(), "lost there"))
	}, patience, 20*time.Millisecond)
	var has []string
	for _, r := range l.h.events() {
		site, _, _ := strings.Cut(r.AggregateID, "/")
		has = append(has, site+" "+string(r.Payload))
	}
	require.ElementsMatch(l.t, l.booked, has)
}

func drained(s *shop) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
	defer cancel()
	return s.node.Drain(ctx)
}

// backlog stops a site while it has n events that headquarters knows of and lacks.
func (l *life) backlog(b *business, n int) []outbox.Event {
	l.full.Store(true)
	defer l.full.Store(false)
	events := l.sell(b, n)
	eventually(l.t, "headquarters knows the lag", func() bool { return l.h.site(b.name).LagEvents == int64(n) })
	require.NotEqual(l.t, headquarters.Current, l.h.site(b.name).State)
	b.stop()
	l.h.stop() // ends the site's last request
	l.startHeadquarters(l.h.dir)
	return events
}

// replaceBox starts an empty box, whose application uses the old one's ids for new sales.
func (l *life) replaceBox(b *business) {
	b.stop()
	b.number = 0
	l.start(b, l.t.TempDir())
	l.deliver(b, 4)
	eventually(l.t, "the ids are reported", func() bool { return strings.Contains(l.h.reasons(), "under a new id") })
}

// loseBacklog loses the directory, and the application's table has only the newest unsent row.
func (l *life) loseBacklog(b *business) {
	l.fresh(b)
	rows := l.backlog(b, 5)
	b.missing += 5
	l.start(b, l.t.TempDir(), func(s *shop) { receive(s, l.book(b, rows[4:])) })
	l.agree()
	dismissed, err := headquarters.Dismiss(l.t.Context(), l.h.db, b.name)
	require.NoError(l.t, err)
	require.Equal(l.t, b.missing, dismissed)
	b.missing = 0
}

// fresh makes a site's next ids ones that no box has used.
func (l *life) fresh(b *business) { b.number = uint64(1000 * (l.sales + 1)) }

// loseAndImportAgain loses the directory, but the application's table still has the unsent rows
// and some that were sent.
func (l *life) loseAndImportAgain(b *business) {
	l.fresh(b)
	rows := l.deliver(b, 2)
	l.agree()
	rows = append(rows, l.book(b, l.backlog(b, 3))...)
	l.start(b, l.t.TempDir(), func(s *shop) { receive(s, rows) })
}

// restoreOlderBackup goes back to a backup that lacks only events that were never sent.
func (l *life) restoreOlderBackup(b *business) {
	l.fresh(b)
	b.stop()
	backup := copyDir(l.t, b.dir)
	l.start(b, b.dir)
	b.missing += int64(len(l.backlog(b, 2)))
	l.start(b, backup)
}

// cloneImage opens another shop from this one's disk image. Both then make the same sale.
func (l *life) cloneImage(b *business) {
	b.stop()
	l.fresh(b)
	image := l.t.TempDir()
	l.start(b, image)
	l.deliver(b, 2)
	l.agree()
	b.stop()
	clone := &business{shop: &shop{name: b.name + "-clone"}, number: b.number}
	if b.token != "" {
		clone.token = l.h.invite(clone.name, l.h.hub)
	}
	l.start(clone, copyDir(l.t, image))
	l.start(b, image)
	l.stores = append(l.stores, clone)
	same := l.deliver(b, 1)
	clone.number++
	receive(clone.shop, l.book(clone, same))
	l.deliver(b, 1)
	l.deliver(clone, 1)
}

func (l *life) sendLargeEvent(b *business) {
	b.scan(700 << 10)
	events := b.events()
	l.book(b, []outbox.Event{{Payload: events[len(events)-1].Payload}})
}

// breakSource gives the site a problem that stops events, and then one that does not.
func (l *life) breakSource(b *business) {
	b.broken.Store(&node.Reason{Component: "source app.db", Symptom: health.Rows, Severity: health.Problem, Detail: "1 row is invalid"})
	eventually(l.t, "the problem is a warning at headquarters", func() bool { return strings.Contains(l.h.reasons(), b.name+": source app.db: 1 row is invalid") })
	require.NotEqual(l.t, headquarters.Current, l.h.site(b.name).State)
	b.broken.Store(&node.Reason{Component: "consumer printer", Symptom: health.Dead, Severity: health.Problem, Detail: "1 event is dead"})
	eventually(l.t, "the other problem is shown", func() bool {
		s := l.h.site(b.name)
		return slices.Contains(s.Notes(), "the site reports: consumer printer: 1 event is dead")
	})
}

// refuseEvent appends an event that headquarters cannot import, which an operator then discards.
func (l *life) refuseEvent(b *business) {
	b.append(outbox.Event{AggregateType: "order", AggregateID: strings.Repeat("9", outbox.MaxAggregateIDBytes), Type: "Sold", Payload: []byte(`{}`)})
	l.deliver(b, 1)
	eventually(l.t, "the site is held", func() bool {
		s := l.h.site(b.name)
		return s.State == headquarters.Held && s.Events == b.imported && s.LagEvents == 1
	})
	eventually(l.t, "the event is dead, and is discarded", func() bool {
		r, err := admin.Discard(l.t.Context(), b.node.Store(), admin.Selector{Consumer: "relay:upstream"}, "too long")
		return err == nil && r > 0
	})
}

// restoreHeadquarters goes back to a backup. One site has pruned some of what that lacks.
func (l *life) restoreHeadquarters(b *business) {
	l.h.stop()
	backup := copyDir(l.t, l.h.dir)
	l.startHeadquarters(l.h.dir)
	b.missing += int64(len(l.sell(b, 3)))
	eventually(l.t, "the site prunes them", func() bool {
		_, err := retention.Prune(l.t.Context(), b.node.Store(), b.node.Log(), retention.Options{Rule: retention.Rule{Through: 1 << 40}, Needs: outbox.Needs{NoRelay: true}})
		return err == nil && len(b.events()) == 0
	})
	for _, other := range l.stores {
		if other != b {
			l.deliver(other, 2)
			require.NoError(l.t, other.node.Drain(testkit.Limited(l.t)))
		}
	}
	l.h.stop()
	l.startHeadquarters(backup)
}
