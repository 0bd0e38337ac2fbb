package flowcontrol

import (
	"context"
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

const timeout = 30 * time.Second

// call is a request that may time out.
type call struct {
	context.Context
	events int
	at     float64    // seconds since the start
	random *rand.Rand // depends only on the seed, the aggregate and its calls so far
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// wait reports whether the time has passed before the timeout.
func (c call) wait(s float64) bool {
	select {
	case <-c.Done():
		return false
	case <-time.After(seconds(s)):
		return true
	}
}

func (c call) hang() bool { return c.wait(2 * timeout.Seconds()) }

func (c call) randomBetween(low, high float64) float64 { return low + (high-low)*c.random.Float64() }

// server reports whether it has answered in time.
type server func(call) bool

// parallelServer takes between low and high seconds for each request, however many are in flight.
func parallelServer(low, high float64) server {
	return func(c call) bool { return c.wait(c.randomBetween(low, high)) }
}

// serialServer has one worker, which also handles the requests that were given up.
func serialServer(low, high float64) server {
	var mu sync.Mutex
	var freeAt float64
	return func(c call) bool {
		mu.Lock()
		freeAt = max(freeAt, c.at) + c.randomBetween(low, high)
		takes := freeAt - c.at
		mu.Unlock()
		return c.wait(takes)
	}
}

// sharedServer is a link or a processor, which the requests in flight share equally.
func sharedServer(low, high float64) server {
	const step = 0.25
	var users atomic.Int32
	return func(c call) bool {
		users.Add(1)
		defer users.Add(-1)
		for left := float64(c.events) * c.randomBetween(low, high); left > 0; left -= step / float64(users.Load()) {
			if !c.wait(step) {
				return false
			}
		}
		return true
	}
}

// pipelinedServer is one connection, which carries the requests in turn and drops those that were given up.
func pipelinedServer(low, high float64) server {
	inUse := sync.OnceValue(func() chan struct{} { return make(chan struct{}, 1) }) // made in the test's bubble
	return func(c call) bool {
		inUse() <- struct{}{}
		defer func() { <-inUse() }()
		return c.wait(c.randomBetween(low, high))
	}
}

// losing makes a share of the requests hang.
func (s server) losing(share float64) server {
	return func(c call) bool {
		if c.random.Float64() < share {
			return c.hang()
		}
		return s(c)
	}
}

// during replaces the server between two times, in seconds.
func (s server) during(from, to float64, other server) server {
	return func(c call) bool {
		if c.at >= from && c.at < to {
			return other(c)
		}
		return s(c)
	}
}

// timeoutCase has one aggregate for each event.
type timeoutCase struct {
	name        string
	maxDelay    float64 // the limit for the mean delay of the good events, in seconds
	events      int
	server      server
	concurrency int
	hangs       func(i int) bool // the events that always hang
	gap         float64          // seconds between two good events; 0 for a backlog
	tenants     int              // how many tenants hang, and how many do not
	batch       int
	isMQTT      bool // whether a timeout ends all requests in flight
	isQuick     bool // whether the case also runs without CI=true
}

func timeoutCases() []timeoutCase {
	fast, forever := parallelServer(0.04, 0.06), math.Inf(1)
	span := func(from, to int) func(int) bool { return func(i int) bool { return i >= from && i < to } }
	return []timeoutCase{
		{name: "serial 5 s", maxDelay: 210, events: 40, server: serialServer(4.9, 5.2), isQuick: true},
		{name: "serial 1 to 9 s", maxDelay: 660, events: 120, server: serialServer(1, 9)},
		{name: "serial 10 s", maxDelay: 490, events: 40, server: serialServer(9, 11)},
		{name: "serial 1 s, 64", maxDelay: 400, events: 300, server: serialServer(0.9, 1.1), concurrency: 64},
		{name: "serial, after an outage", maxDelay: 550, events: 60, server: serialServer(4.5, 5.5).during(0, 200, call.hang)},
		{name: "serial, one hangs", maxDelay: 280, events: 60, server: serialServer(4.5, 5.5), hangs: span(20, 21)},
		{name: "serial, then fast", maxDelay: 280, events: 300, server: parallelServer(0.9, 1.1).during(0, 200, serialServer(4.5, 5.5))},
		{name: "serial, then slower but parallel", maxDelay: 1100, events: 500, server: parallelServer(17, 18).during(0, 300, serialServer(4.5, 5.5))},
		{name: "link 6 s", maxDelay: 220, events: 40, server: sharedServer(6, 6.5)},
		{name: "link 1 to 12 s", maxDelay: 770, events: 100, server: sharedServer(1, 12)},
		{name: "link 20 s", maxDelay: 1010, events: 30, server: sharedServer(19, 21)},
		{name: "link turns slow", maxDelay: 160, events: 80, server: fast.during(0.2, forever, sharedServer(6, 6.5))},
		{name: "link, after an outage", maxDelay: 1050, events: 40, server: sharedServer(6, 6.5).during(0, 200, call.hang)},
		{name: "link 6 s, batches of 4", maxDelay: 230, events: 24, server: sharedServer(6, 6.5), batch: 4},
		{name: "link 6 s, batches of 100", maxDelay: 470, events: 40, server: sharedServer(6, 6.5), batch: 100},
		{name: "link 0.2 s, batches of 100", maxDelay: 240, events: 800, server: sharedServer(0.2, 0.21), batch: 100},
		{name: "link 6 s, MQTT", maxDelay: 120, events: 24, server: pipelinedServer(6, 6.5), isMQTT: true},
		{name: "link 20 s, MQTT", maxDelay: 260, events: 12, server: pipelinedServer(19, 21), isMQTT: true},
		{name: "one hangs", maxDelay: 1, events: 30, server: fast, hangs: span(1, 2), gap: 47},
		{name: "one hangs, 2", maxDelay: 14, events: 30, server: parallelServer(9, 11), hangs: span(1, 2), gap: 47, concurrency: 2},
		{name: "7 hang", maxDelay: 1, events: 37, server: fast, hangs: span(1, 8), gap: 47, isQuick: true},
		{name: "12 hang", maxDelay: 2, events: 42, server: fast, hangs: span(1, 13), gap: 47},
		{name: "12 hang, 10 s", maxDelay: 17, events: 42, server: parallelServer(9, 11), hangs: span(1, 13), gap: 47},
		{name: "a tenant hangs", maxDelay: 1, events: 80, server: fast, hangs: span(1, 51), gap: 47, tenants: 1},
		{name: "a tenant hangs, 10 s", maxDelay: 14, events: 80, server: parallelServer(9, 11), hangs: span(1, 51), gap: 47, tenants: 1},
		{name: "a tenant hangs, 5 to 25 s", maxDelay: 24, events: 80, server: parallelServer(5, 25), hangs: span(4, 54), gap: 11, tenants: 1},
		{name: "three tenants hang", maxDelay: 1, events: 80, server: fast, hangs: span(1, 51), gap: 47, tenants: 3},
		{name: "40 in a row hang", maxDelay: 310, events: 200, server: fast, hangs: span(20, 60)},
		{name: "40 in a row hang, 10 s", maxDelay: 740, events: 200, server: parallelServer(9, 11), hangs: span(20, 60)},
		{name: "a third hangs", maxDelay: 290, events: 150, server: fast, hangs: func(i int) bool { return i%3 == 0 }},
		{name: "1% lost", maxDelay: 47, events: 1000, server: fast.losing(0.01)},
		{name: "5% lost", maxDelay: 210, events: 1000, server: fast.losing(0.05)},
		{name: "5% lost, 10 s", maxDelay: 260, events: 200, server: parallelServer(9, 11).losing(0.05)},
		{name: "outage, 64", maxDelay: 340, events: 1000, server: parallelServer(0.4, 0.6).during(1, 300, call.hang), concurrency: 64},
		{name: "short outage, 64", maxDelay: 39, events: 1000, server: parallelServer(0.4, 0.6).during(1, 20, call.hang), concurrency: 64},
		{name: "parallel 25 to 29 s", maxDelay: 240, events: 100, server: parallelServer(25, 29)},
		{name: "parallel 22 to 31 s", maxDelay: 530, events: 200, server: parallelServer(22, 31)},
		{name: "parallel 26 to 32 s", maxDelay: 750, events: 200, server: parallelServer(26, 32)},
		{name: "parallel, turns slow", maxDelay: 690, events: 200, server: fast.during(0.1, forever, parallelServer(26, 32))},
		{name: "parallel 5 to 35 s", maxDelay: 440, events: 200, server: parallelServer(5, 35)},
		{name: "parallel 22 to 31 s, 2", maxDelay: 660, events: 60, server: parallelServer(22, 31), concurrency: 2},
		{name: "parallel 22 to 31 s, outage", maxDelay: 790, events: 200, server: parallelServer(22, 31).during(100, 300, call.hang)},
		{name: "parallel 22 to 29 s, short outage, 64", maxDelay: 210, events: 600, server: parallelServer(22, 29).during(60, 95, call.hang), concurrency: 64},
	}
}

// timedSender gives up after the timeout, as a target does.
type timedSender struct {
	server server
	isMQTT bool
	seed   uint64
	began  time.Time
	delays chan time.Duration // of the accepted events

	mu         sync.Mutex
	calls      map[string]uint64
	timeouts   int
	connection context.Context
	disconnect func()
}

func (s *timedSender) Send(ctx context.Context, events []dispatch.Event) dispatch.Result {
	id := events[0].AggregateID
	serve := s.server
	if strings.HasPrefix(id, "bad") {
		serve = call.hang
	}

	hash := fnv.New64()
	s.mu.Lock()
	s.calls[id]++
	_, _ = fmt.Fprint(hash, id, "/", s.calls[id])
	connection := s.connection
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(connection, cancel)()

	random := rand.New(rand.NewPCG(s.seed, hash.Sum64()))
	if serve(call{Context: ctx, events: len(events), at: time.Since(s.began).Seconds(), random: random}) {
		for _, event := range events {
			s.delays <- time.Since(event.CreatedAt)
		}
		return ok
	}
	if ctx.Err() != context.DeadlineExceeded {
		return dispatch.Result{Verdict: dispatch.Outage, ConnectionLost: true, Status: "the connection was lost"}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.timeouts++
	if s.isMQTT && connection == s.connection {
		s.disconnect()
		s.connection, s.disconnect = context.WithCancel(context.Background())
	}
	return dispatch.Result{TooLarge: true, Status: "timed out"}
}

// TestTimeouts: requests that wait for each other lower the concurrency, and other timeouts do not.
func TestTimeouts(t *testing.T) {
	seed := testkit.Seed(t)
	for _, c := range timeoutCases() {
		t.Run(c.name, func(t *testing.T) {
			if !c.isQuick {
				testkit.OnlyWhole(t)
			}
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { c.play(t, seed) })
		})
	}
}

// feed adds the events, and returns how many are good.
func (c timeoutCase) feed(f *logFixture) (good int) {
	var ids []string
	for i := range c.events {
		id := fmt.Sprint(i%max(c.tenants, 1), ":", i)
		if c.hangs != nil && c.hangs(i) {
			ids = append(ids, "bad"+id)
			continue
		}
		if c.gap > 0 {
			f.appendEvents(ids)
			ids = nil
			time.Sleep(seconds(c.gap))
		}
		ids = append(ids, "good"+id)
		good++
	}
	f.appendEvents(ids)
	return good
}

func (c timeoutCase) play(t *testing.T, seed uint64) {
	f := newLogFixture(t)
	to := &timedSender{
		server: c.server,
		isMQTT: c.isMQTT,
		seed:   seed,
		began:  time.Now(),
		delays: make(chan time.Duration, c.events),
		calls:  map[string]uint64{},
	}
	to.connection, to.disconnect = context.WithCancel(t.Context())

	stop := f.run(dispatch.Settings{Sender: to, MultiTenant: c.tenants > 0, Schedule: dispatch.Schedule{Concurrency: c.concurrency, Batch: max(c.batch, 1)}})
	good := c.feed(f)
	for end := time.Now().Add(time.Hour); len(to.delays) < good && time.Now().Before(end); {
		time.Sleep(time.Second)
	}
	stop()
	close(to.delays)

	accepted := len(to.delays)
	var mean, longest float64
	for delay := range to.delays {
		mean += delay.Seconds() / float64(accepted)
		longest = max(longest, delay.Seconds())
	}
	t.Logf("%s: %d missing, mean delay %.2f s, longest %.2f s, %d timeouts", c.name, good-accepted, mean, longest, to.timeouts)
	require.Equal(t, good, accepted)
	require.LessOrEqual(t, mean, c.maxDelay)
}
