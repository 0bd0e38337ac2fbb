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

	db      *store.DB
	began   time.Time
	memory  memoryBudget
	targets atomic.Int64 // dispatchers that follow the beat

	mu      sync.Mutex
	members map[*Stats]*Dispatcher // nil for a consumer without a dispatcher
	round   *round                 // the one that still takes work, or nil
}

// FullIsolation is the size of Group.Trial.
const FullIsolation = math.MaxInt64

// groups lets the consumers of a database find their group. They have only the store.DB in common.
var groups = struct {
	sync.Mutex
	of map[*store.DB]*Group
}{of: map[*store.DB]*Group{}}

// Join adds the journal's consumer to the group of its database, until it calls leave. A run of the
// consumer must begin with Join.
func (j *Stats) Join() (g *Group, leave func()) {
	groups.Lock()
	defer groups.Unlock()
	g = groups.of[j.db]
	if g == nil {
		g = &Group{Isolation: semaphore.NewWeighted(FullIsolation), db: j.db, began: time.Now(), members: map[*Stats]*Dispatcher{}}
		groups.of[j.db] = g
	}
	j.group.Store(g)
	g.setMember(j, nil)
	return g, func() { g.remove(j) }
}

func (g *Group) setMember(j *Stats, d *Dispatcher) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members[j] = d
}

func (g *Group) remove(j *Stats) {
	groups.Lock()
	defer groups.Unlock()
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.members, j)
	if len(g.members) == 0 {
		delete(groups.of, g.db)
	}
}

// enter counts a running dispatcher, until it calls leave.
func (g *Group) enter(d *Dispatcher) (leave func()) {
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
	groups.Lock()
	g := groups.of[db]
	groups.Unlock()
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.members)
}

// flushWithin bounds the wait of Flush, so that a database that cannot be written can still be read.
const flushWithin = 500 * time.Millisecond

// Flush has the consumers of a database store the results and statistics that they have only in memory,
// because a person is about to read the tables. It waits for that, but at most for half a second.
func Flush(ctx context.Context, db *store.DB) {
	var stored []<-chan struct{}
	for j, d := range membersOf(db) {
		stored = append(stored, j.hurry())
		if d != nil {
			stored = append(stored, d.hurry())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, flushWithin)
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
	for j := range membersOf(db) {
		if delay, late := byName[j.queue.Consumer]; late {
			j.noteDelay(delay, db.Now())
		}
	}
}

// awaited lets goroutines wait for the next time that something happens. Its owner's lock guards it.
type awaited struct{ happened chan struct{} }

func (a *awaited) next() <-chan struct{} {
	if a.happened == nil {
		a.happened = make(chan struct{})
	}
	return a.happened
}

// take hands the waiting goroutines over to the work that begins now.
func (a *awaited) take() awaited {
	taken := *a
	a.happened = nil
	return taken
}

func (a *awaited) fire() {
	if a.happened != nil {
		close(a.happened)
		a.happened = nil
	}
}
