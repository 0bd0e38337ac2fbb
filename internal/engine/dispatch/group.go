package dispatch

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"outlog/store"
)

// Group is what the running consumers of one database share: memory (memory.go), and the times and
// transactions in which they store what is not urgent (beat.go).
type Group struct {
	// Isolation keeps a suspect event apart from other calls. Its size is WholeTrial.
	Isolation *semaphore.Weighted

	db        *store.DB
	createdAt time.Time
	memory    memoryBudget
	targets   atomic.Int64 // dispatchers that follow the beat

	mu      sync.Mutex
	members map[*Stats]*Dispatcher // nil for a consumer without a dispatcher
	openTx  *sharedTx              // the one that still takes work, or nil
}

// FullIsolation is the size of Group.Trial.
const FullIsolation = math.MaxInt64

// groupRegistry lets the consumers of a database find their group. They have only the store.DB in common.
var groupRegistry = struct {
	sync.Mutex
	byDB map[*store.DB]*Group
}{byDB: map[*store.DB]*Group{}}

// Join adds the journal's consumer to the group of its database, until it calls leave. A run of the
// consumer must begin with Join.
func (s *Stats) Join() (g *Group, leave func()) {
	groupRegistry.Lock()
	defer groupRegistry.Unlock()
	g = groupRegistry.byDB[s.db]
	if g == nil {
		g = &Group{Isolation: semaphore.NewWeighted(FullIsolation), db: s.db, createdAt: time.Now(), members: map[*Stats]*Dispatcher{}}
		groupRegistry.byDB[s.db] = g
	}
	s.group.Store(g)
	g.setMember(s, nil)
	return g, func() { g.remove(s) }
}

func (g *Group) setMember(stats *Stats, d *Dispatcher) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members[stats] = d
}

func (g *Group) remove(stats *Stats) {
	groupRegistry.Lock()
	defer groupRegistry.Unlock()
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.members, stats)
	if len(g.members) == 0 {
		delete(groupRegistry.byDB, g.db)
	}
}

// addDispatcher counts a running dispatcher, until it calls leave.
func (g *Group) addDispatcher(d *Dispatcher) (leave func()) {
	var target int64
	if d.o.IsTarget {
		target = 1
	}
	g.setMember(d.o.Stats, d)
	g.targets.Add(target)
	g.memory.users.Add(1)
	return func() {
		g.setMember(d.o.Stats, nil)
		g.targets.Add(-target)
		g.memory.users.Add(-1)
	}
}

// membersOf returns the consumers that run on a database in this process.
func membersOf(db *store.DB) map[*Stats]*Dispatcher {
	groupRegistry.Lock()
	g := groupRegistry.byDB[db]
	groupRegistry.Unlock()
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.members)
}

// flushTimeout bounds the wait of Flush, so that a database that cannot be written can still be read.
const flushTimeout = 500 * time.Millisecond

// Flush has the consumers of a database store the results and statistics that they have only in memory,
// because a person is about to read the tables. It waits for that, but at most for half a second.
func Flush(ctx context.Context, db *store.DB) {
	var stored []<-chan struct{}
	for stats, d := range membersOf(db) {
		stored = append(stored, stats.requestFlush())
		if d != nil {
			stored = append(stored, d.requestFlush())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	for _, done := range slices.DeleteFunc(stored, func(c <-chan struct{}) bool { return c == nil }) {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

// RecordDelays adds the age of each consumer's oldest undelivered event to its statistics.
func RecordDelays(db *store.DB, byName map[string]time.Duration) {
	for stats := range membersOf(db) {
		if delay, late := byName[stats.queue.Consumer]; late {
			stats.recordDelay(delay, db.Now())
		}
	}
}

// broadcast lets goroutines wait for the next time that something happens. Its owner's lock guards it.
type broadcast struct{ fired chan struct{} }

func (b *broadcast) next() <-chan struct{} {
	if b.fired == nil {
		b.fired = make(chan struct{})
	}
	return b.fired
}

// take hands the waiting goroutines over to the work that begins now.
func (b *broadcast) take() broadcast {
	taken := *b
	b.fired = nil
	return taken
}

func (b *broadcast) fire() {
	if b.fired != nil {
		close(b.fired)
		b.fired = nil
	}
}
