package headquarters_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"regexp"
	"runtime"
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
	"outlog/internal/fleet/headquarters"
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/retention"
	"outlog/node"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// life is a fleet with a ledger that is kept without asking outlog.
type life struct {
	t      *testing.T
	random *rand.Rand
	h      *collector
	at     broker.NATS // where headquarters collects
	full   atomic.Bool // headquarters' disk is
	now    func() time.Time
	ahead  *atomic.Int64 // of headquarters' clock
	stores []*business
	till   *till
	sales  int
	booked []string // the site and sale of each event that headquarters must have

	restored  bool     // and no operator has confirmed the tokens
	strangers []string // the names of rejected logins that belong to no site
}

// eagerRelay sends a request every 600 ms when it is idle.
var eagerRelay = relay.Options{Poll: 10 * time.Millisecond, BackoffMax: 50 * time.Millisecond, RetryMin: 10 * time.Millisecond, RetryMax: 50 * time.Millisecond}

// business is one site and what the ledger says about it.
type business struct {
	*shop
	dir, token string
	number     uint64 // its application numbers its events from 1
	broken     atomic.Pointer[node.Reason]

	imported, missing int64
	uncounted         bool   // more events may be missing
	apart             string // its state while it is stopped or locked out, otherwise ""
	rejected          bool   // a node uses one of its old tokens
}

// TestRandomFleetLives runs each fault once, in random order and at a random site, over both kinds
// of hub. After each, the site list must agree with the ledger.
func TestRandomFleetLives(t *testing.T) {
	for _, kind := range []string{"external", "built-in"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			l := &life{t: t, random: rand.New(rand.NewPCG(testkit.Seed(t), uint64(len(kind)))), at: ownHub}
			l.now, l.ahead = clock()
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
			l.openTill()
			steps := []func(*business){l.replaceBox, l.loseBacklog, l.loseAndImportAgain, l.restoreOlderBackup, l.cloneImage, l.sendLargeEvent,
				l.breakSource, l.refuseEvent, l.restoreHeadquarters, l.loseLongBacklog, l.pruneAfterBackupGap, l.copyPrunedSite,
				l.replaceBoxAfterBackup, l.wrongClock, l.loseTill, l.restoreTill, l.restoreBoth, l.rejoin, l.restoreTwice}
			// Without -soak, each of them runs over only one kind of hub.
			rand.New(rand.NewPCG(testkit.Seed(t), 0)).Shuffle(len(steps), reflect.Swapper(steps))
			if kind == "external" {
				steps = steps[:sized(10, len(steps))]
			} else {
				steps = steps[sized(10, 0):]
				steps = append(steps, l.replaceToken, l.overlapTokens, l.revokeToken, l.tryStrangers, l.reviveToken)
			}
			for _, i := range l.random.Perm(len(steps))[:sized(testkit.Sized(2, len(steps)), len(steps))] {
				b := l.stores[l.random.IntN(len(l.stores))]
				t.Logf("%s at %s", runtime.FuncForPC(reflect.ValueOf(steps[i]).Pointer()).Name(), b.name)
				l.deliver(b, 1+l.random.IntN(3))
				l.agree()
				steps[i](b)
				l.agree()
			}
		})
	}
}

func (l *life) startHeadquarters(dir string) {
	l.h = collectAt(l.t, l.now, dir, l.at, headquarters.Options{}, func(h *collector) {
		h.hq.Hurry()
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
	b.shop = open(l.t, b.name, broker.NATS{URL: l.at.URL}, node.Options{Dir: dir, Join: b.token, NoBroker: true, Relay: eagerRelay}, append(prepare, func(s *shop) {
		s.node.AddReasons(func(context.Context) []node.Reason {
			if r := b.broken.Load(); r != nil {
				return []node.Reason{*r}
			}
			return nil
		})
	})...)
}

// newSales returns n different sales, whose ids are their numbers at the site.
func (l *life) newSales(b *business, n int) (events []outbox.Event) {
	for range n {
		l.sales++
		b.number++
		events = append(events, outbox.Event{ID: ulid.MustNew(b.number, nil).String(), AggregateType: "order", AggregateID: "1", Type: "Sold", Payload: fmt.Appendf(nil, `{"sale":%d}`, l.sales),
			Headers: map[string]string{outbox.SourceRow: fmt.Sprint(b.number)}})
	}
	return events
}

// sell appends n new sales.
func (l *life) sell(b *business, n int) []outbox.Event {
	events := l.newSales(b, n)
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
		l.booked, b.imported = append(l.booked, b.name+" "+saleOf(e.Payload)), b.imported+1
	}
	return events
}

var saleForm = regexp.MustCompile(`"sale": ?\d+`)

// saleOf returns the number of the sale in a payload, or else the whole payload.
func saleOf(payload []byte) string {
	return cmp.Or(saleForm.FindString(string(payload)), string(payload))
}

func (l *life) deliver(b *business, n int) []outbox.Event { return l.book(b, l.sell(b, n)) }

// agree waits until headquarters' log, site list and warnings say what the ledger says.
func (l *life) agree() {
	l.t.Helper()
	require.EventuallyWithT(l.t, func(c *assert.CollectT) {
		rejected := false
		for _, b := range append([]*business{l.till.business}, l.stores...) {
			want, s := headquarters.Current, l.h.site(b.name)
			if b.missing > 0 || b.uncounted {
				want = headquarters.Incomplete
			}
			if b.apart != "" && (b.apart != headquarters.Silent || want == headquarters.Current) {
				want = b.apart
			}
			uncounted := slices.ContainsFunc(s.Logs, func(l headquarters.LogSummary) bool { return l.Gap != "" })
			assert.Equal(c, []any{want, b.imported, b.missing, b.uncounted, b.rejected, int64(0)},
				[]any{s.State, s.Events, s.MissingEvents, uncounted, !s.RejectedAt.IsZero(), s.LagEvents}, "%+v", s)
			if b.apart == "" && b.node != nil {
				assert.NoError(c, drained(b.shop))
			}
			rejected = rejected || b.rejected
		}
		lost := l.till.missing > 0 || slices.ContainsFunc(l.stores, func(b *business) bool { return b.missing > 0 })
		access, err := headquarters.ReadAccess(l.t.Context(), l.h.db.Reader())
		assert.NoError(c, err)
		var names []string
		for _, r := range access.Rejections {
			names = append(names, r.Name)
		}
		assert.ElementsMatch(c, l.strangers, names)
		reasons := l.h.reasons()
		warns := func(text string) bool { return strings.Contains(reasons, text) }
		assert.Equal(c, []bool{lost, rejected, l.restored && l.at.Listen != "", len(l.strangers) > 0},
			[]bool{warns("lacks up to"), warns("replaced or revoked"), warns(headquarters.RestoredNote), warns("may be locked out")}, reasons)
	}, patience, 50*time.Millisecond)
	var has []string
	for _, r := range l.h.events() {
		site, _, _ := strings.Cut(r.AggregateID, "/")
		has = append(has, site+" "+saleOf(r.Payload))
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

// loseBacklog loses the directory, and the application's table has only one of the unsent rows.
func (l *life) loseBacklog(b *business) {
	l.fresh(b)
	rows := l.backlog(b, 5)
	b.missing += 4
	back := l.random.IntN(5)
	l.start(b, l.t.TempDir(), func(s *shop) { receive(s, l.book(b, rows[back:back+1])) })
	l.dismiss(b)
}

// loseLongBacklog loses more events than a report names. The table lacks some rows in the middle.
func (l *life) loseLongBacklog(b *business) {
	l.fresh(b)
	rows, gone := l.backlog(b, 300), l.random.IntN(3)
	b.missing += int64(gone)
	posted := l.newSales(b, 2) // new events in their place do not hide the loss
	posted[0].Headers, posted[1].Headers = nil, nil
	rows = slices.Replace(rows, 150, 150+gone, posted...)
	l.start(b, l.t.TempDir(), func(s *shop) { receive(s, l.book(b, rows)) })
	l.deliver(b, 3) // later sales do not make up for them
	l.dismiss(b)
}

// dismiss checks the site list, and accepts what a site has lost.
func (l *life) dismiss(b *business) {
	l.t.Helper()
	l.agree()
	dismissed, err := headquarters.Dismiss(l.t.Context(), l.h.db, b.name)
	require.NoError(l.t, err)
	require.Equal(l.t, b.missing, dismissed)
	b.missing, b.uncounted, b.rejected = 0, false, false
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
	var more []outbox.Event // so the log may be as long as it was
	l.start(b, backup, func(s *shop) { b.shop = s; more = l.sell(b, l.random.IntN(4)) })
	l.book(b, more)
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
	b.broken.Store(&node.Reason{Component: "source app.db", Symptom: health.SymptomInvalidRows, Severity: health.Problem, Detail: "1 row is invalid"})
	eventually(l.t, "the problem is a warning at headquarters", func() bool { return strings.Contains(l.h.reasons(), b.name+": source app.db: 1 row is invalid") })
	require.NotEqual(l.t, headquarters.Current, l.h.site(b.name).State)
	b.broken.Store(&node.Reason{Component: "consumer printer", Symptom: health.SymptomDeadEvent, Severity: health.Problem, Detail: "1 event is dead"})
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
		return s.State == headquarters.Blocked && s.Events == b.imported && s.LagEvents == 1
	})
	eventually(l.t, "the event is dead, and is discarded", func() bool {
		r, err := admin.Discard(l.t.Context(), b.node.Store(), admin.Selector{Consumer: "relay:upstream"}, "too long")
		return err == nil && r.Count > 0
	})
}

// backUpHeadquarters returns a copy of headquarters' directory.
func (l *life) backUpHeadquarters() string {
	l.h.stop()
	defer l.startHeadquarters(l.h.dir)
	return copyDir(l.t, l.h.dir)
}

// restore runs headquarters on a backup.
func (l *life) restore(backup string) {
	l.h.stop()
	l.restored = true
	l.startHeadquarters(backup)
}

// confirm checks the site list, and ends the warnings about the hub.
func (l *life) confirm() {
	l.t.Helper()
	l.agree()
	require.NoError(l.t, headquarters.ConfirmTokens(l.t.Context(), l.h.db))
	l.restored, l.strangers = false, nil
}

// prune waits until headquarters has a site's events, and removes them there.
func (l *life) prune(b *business) {
	eventually(l.t, "the site prunes its events", func() bool {
		_, err := retention.Prune(l.t.Context(), b.node.Store(), b.node.Log(), retention.Options{Rule: retention.Rule{Through: 1 << 40}, Needs: outbox.Needs{NoRelay: true}})
		return err == nil && len(b.events()) == 0
	})
}

// restoreHeadquarters goes back to a backup. One site has pruned some of what that lacks.
func (l *life) restoreHeadquarters(b *business) {
	backup := l.backUpHeadquarters()
	b.missing += int64(len(l.sell(b, 3)))
	l.prune(b)
	l.deliver(b, l.random.IntN(3))
	for _, other := range l.stores {
		if other != b {
			l.deliver(other, 2)
		}
		require.NoError(l.t, other.node.Drain(testkit.Limited(l.t)))
	}
	l.restore(backup)
	l.confirm()
}

// pruneAfterBackupGap is restoreHeadquarters for a site whose positions have jumped, because it
// runs on a backup of its own.
func (l *life) pruneAfterBackupGap(b *business) {
	dir := l.t.TempDir()
	require.NoError(l.t, b.node.Store().Backup(l.t.Context(), node.DatabasePath(dir)))
	b.stop()
	l.start(b, dir)
	l.restoreHeadquarters(b)
}

// restoreBoth takes headquarters and a site back to backups that lack the same sales. The site's
// backup is as old as headquarters', or later.
func (l *life) restoreBoth(b *business) {
	backup := l.backUpHeadquarters()
	l.deliver(b, l.random.IntN(2))
	require.NoError(l.t, b.node.Drain(testkit.Limited(l.t)))
	b.stop()
	own := copyDir(l.t, b.dir)
	l.start(b, b.dir)
	l.sell(b, 3)
	require.NoError(l.t, b.node.Drain(testkit.Limited(l.t)))
	b.stop()
	l.restore(backup)
	l.start(b, own)
	b.uncounted = true
	l.confirm()
	l.dismiss(b)
}

// restoreTwice restores one backup of headquarters twice. The site has pruned what that lacks, at
// positions after the gap of a backup of its own.
func (l *life) restoreTwice(b *business) {
	backup, dir := l.backUpHeadquarters(), l.t.TempDir()
	require.NoError(l.t, b.node.Store().Backup(l.t.Context(), node.DatabasePath(dir)))
	b.stop()
	l.start(b, dir)
	l.sell(b, 3)
	l.prune(b)
	b.missing += 3
	l.restore(copyDir(l.t, backup))
	l.agree()
	// A site that still knows only its old log lets headquarters count the three events again.
	eventually(l.t, "the site has stored headquarters' confirmation of its new log", func() bool {
		var confirmed bool
		err := b.node.Store().Reader().QueryRow(`SELECT mark = mark_before ->> 'name' FROM outlog_relay WHERE name = 'upstream'`).Scan(&confirmed)
		return err == nil && confirmed
	})
	b.missing, b.uncounted = b.missing-3, true
	l.restore(backup)
	l.confirm()
	l.dismiss(b)
}

// rejoin lets a site leave the fleet, prune sales that it has not sent, and join again.
func (l *life) rejoin(b *business) {
	b.stop()
	db, err := store.Open(l.t.Context(), store.Options{Path: node.DatabasePath(b.dir), NoMigrate: true})
	require.NoError(l.t, err)
	_, err = admin.Remove(l.t.Context(), db, "relay:upstream")
	require.NoError(l.t, err)
	require.NoError(l.t, db.Close())
	alone, err := node.Open(l.t.Context(), node.Options{Dir: b.dir, NoBroker: true})
	require.NoError(l.t, err)
	b.node = alone
	l.sell(b, 2)
	l.prune(b)
	require.NoError(l.t, alone.Close())
	l.start(b, b.dir)
	l.deliver(b, 1)
	b.uncounted = true
	l.dismiss(b)
}

// copyPrunedSite gives a copy of a site that prunes a name of its own.
func (l *life) copyPrunedSite(b *business) {
	l.prune(b)
	l.fresh(b)
	l.deliver(b, l.random.IntN(2))
	l.agree()
	b.stop()
	twin := &business{shop: &shop{name: b.name + "-copy"}}
	if b.token != "" {
		twin.token = l.h.invite(twin.name, l.h.hub)
	}
	l.start(twin, copyDir(l.t, b.dir))
	l.start(b, b.dir)
	l.stores = append(l.stores, twin)
	twin.number = b.number + 500
	l.deliver(twin, 1)
}

// replaceBoxAfterBackup restores a headquarters that lacks the last sales of a box that is gone.
func (l *life) replaceBoxAfterBackup(b *business) {
	backup := l.backUpHeadquarters()
	l.sell(b, 5)
	require.NoError(l.t, b.node.Drain(testkit.Limited(l.t)))
	b.stop()
	l.fresh(b)
	b.uncounted = true
	if l.random.IntN(2) == 0 {
		l.start(b, l.t.TempDir())
		l.deliver(b, 2)
		require.NoError(l.t, b.node.Drain(testkit.Limited(l.t)))
		l.restore(backup)
	} else {
		l.restore(backup)
		l.start(b, l.t.TempDir())
	}
	l.confirm()
	l.dismiss(b)
}

// wrongClock lets a site die while headquarters' clock is three years ahead.
func (l *life) wrongClock(b *business) {
	const years, limit = 3 * 365 * 24 * time.Hour, 4 * time.Minute
	l.ahead.Add(int64(years))
	l.deliver(b, 1)
	require.NoError(l.t, b.node.Drain(testkit.Limited(l.t)))
	b.stop()
	l.h.stop()
	l.ahead.Add(int64(-years))
	l.startHeadquarters(l.h.dir)
	require.NotEqual(l.t, headquarters.Current, l.h.site(b.name).State)
	eventually(l.t, "the time is corrected", func() bool { return l.h.site(b.name).LastSeen.Before(l.now()) })
	l.ahead.Add(int64(limit))
	b.apart = headquarters.Silent
	l.agree()
	eventually(l.t, "only this site raises the alarm", func() bool {
		alarms := headquarters.Silence(l.t.Context(), l.h.db, limit)
		return health.WorstLevel(alarms) == health.Degraded && len(alarms) == 1 && strings.HasPrefix(alarms[0].Detail, b.name+" has sent nothing")
	})
	b.apart = ""
	l.start(b, b.dir)
	eventually(l.t, "the alarm ends", func() bool { return headquarters.Silence(l.t.Context(), l.h.db, limit) == nil })
}
