package headquarters

import (
	"cmp"
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"outlog/broker"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/fleet"
	"outlog/outbox"
	"outlog/store"
)

//go:embed migrations
var files embed.FS

// Migrations makes headquarters' tables in its log's database.
var Migrations = store.Migrations{Table: "fleet_migrations", FS: files, Dir: "migrations"}

// Options configures Headquarters. The zero value of each field is its default.
type Options struct {
	// Subjects are where sites publish to on external servers: the last token of each is the
	// site's name, or * for any. Empty: up.*
	Subjects []string
	// KeepIDs leaves aggregate ids as the sites have them, for ids that are unique
	// among all sites. Default: SITE/ID.
	KeepIDs bool
	// Name identifies this headquarters to sites. Empty: the machine and the process id.
	Name string
	// Logger receives messages. nil: none; warnings and errors go to slog.Default().
	Logger *slog.Logger
}

// Headquarters imports the events of all sites into a log.
type Headquarters struct {
	db    *store.DB
	log   *outbox.Log
	opts  Options
	links []*link
	hub   *broker.Hub // nil unless StartHub was called

	turns   *turns
	uploads uploads
	doubts  suspicions

	rejections rejections
	tendEvery  time.Duration

	full retry.Outage // events cannot be stored

	mu    sync.Mutex
	seen  map[int64]sighting // by log, since it was last stored
	tried time.Time          // when events were last to be stored
}

// link is one way by which sites reach headquarters: external servers, or its own hub.
type link struct {
	name     string // for messages
	line     *broker.Line
	subjects []string
	down     retry.Outage
}

// Outage is why headquarters imports no events.
type Outage struct {
	Since time.Time
	Err   error
}

var allSites = []string{fleet.Subject + ".*"}

// New returns a headquarters that fills log, which is db's. It does no I/O. db must have been
// opened with Migrations. line leads to external NATS servers, and is nil if there are none.
func New(db *store.DB, log *outbox.Log, line *broker.Line, o Options) *Headquarters {
	if len(o.Subjects) == 0 {
		o.Subjects = allSites
	}
	host, _ := os.Hostname()
	o.Name = cmp.Or(o.Name, fmt.Sprintf("%s (pid %d)", cmp.Or(host, "?"), os.Getpid()))
	o.Logger = platform.LoggerOrDefault(o.Logger)
	h := &Headquarters{db: db, log: log, opts: o, turns: newTurns(db), tendEvery: tendEvery, seen: map[int64]sighting{}}
	if line != nil {
		h.links = []*link{{name: "the external NATS servers", line: line, subjects: o.Subjects}}
	}
	return h
}

// room limits the bytes of requests in flight, and with that memory: some 40,000 events,
// compressed, or 4,000 requests with one. A site that finds no room is refused at once, so its
// backoff grows fast, and with less room headquarters would later wait for it with nothing to do.
const room = 1 << 20

// tendEvery is how often headquarters stores when it saw sites, and disconnects revoked ones.
const tendEvery = time.Second

// clockRounds is after how many of those rounds it checks for times in the future.
const clockRounds = 5

// aliveRounds is after how many it records that it is running.
const aliveRounds = 60

// Run imports events until ctx ends. An unreachable server is not an error: Outage reports it.
func (h *Headquarters) Run(ctx context.Context) {
	var parts sync.WaitGroup
	parts.Go(func() { h.turns.run(ctx) })
	for _, l := range h.links {
		parts.Go(func() { h.serve(ctx, l) })
	}
	for round, revision := 0, int64(0); retry.Sleep(ctx, h.tendEvery); round++ {
		h.storeSightings(ctx)
		err := h.storeRejections(ctx)
		if round%clockRounds == 0 {
			err = errors.Join(err, h.forgetFuture(ctx))
		}
		if round%aliveRounds == aliveRounds-1 {
			err = errors.Join(err, h.noteAlive(ctx))
		}
		if err != nil { // the node itself reports a log that cannot be written
			h.opts.Logger.Debug("could not update the state of the sites", "error", err)
		}
		h.uploads.expire(time.Now())
		revision = h.expel(ctx, revision)
	}
	parts.Wait()
	h.storeSightings(context.WithoutCancel(ctx))
	_ = h.noteAlive(context.WithoutCancel(ctx)) // a failure adds at most a minute to the downtime
}

// serve responds to the requests on a link until ctx ends, and connects again when needed.
func (h *Headquarters) serve(ctx context.Context, l *link) {
	defer l.line.Close()
	tell := func(err error) {
		l.down.Report(ctx, h.opts.Logger, err, "sites cannot reach headquarters this way", "sites reach headquarters again", "way", l.name)
	}
	for ctx.Err() == nil {
		err := h.listen(ctx, l, func() { tell(nil) })
		if err == nil {
			return
		}
		tell(err)
		retry.Sleep(ctx, l.down.Delay(50*time.Millisecond, 10*time.Second))
	}
}

// steadyAfter is how long a connection must last to end an outage. The connection may
// report a refused subscription just after it has reported that it listens.
const steadyAfter = time.Second

// listen responds to requests until ctx or the connection ends. It calls steady once the
// connection has lasted for steadyAfter, and never after it has returned.
func (h *Headquarters) listen(ctx context.Context, l *link, steady func()) error {
	var waiting sync.WaitGroup
	defer waiting.Wait()
	connected, cancel := context.WithCancel(ctx)
	defer cancel()
	busy, _ := json.Marshal(fleet.Answer{Error: fleet.Unavailable, Reason: errBusy.Error(), By: h.opts.Name})
	return l.line.Answer(ctx, l.subjects, broker.Answers{Answer: h.answer, Room: room, Busy: busy, Ready: func() {
		waiting.Go(func() {
			if retry.Sleep(connected, steadyAfter) {
				steady()
			}
		})
	}})
}

// Outage returns why headquarters imports no events, nil if it does. Only its own database counts,
// and its connections if all of them are down: nothing that a site sends is an outage. Safe from
// any goroutine.
func (h *Headquarters) Outage() *Outage {
	if len(h.links) > 0 && !slices.ContainsFunc(h.links, func(l *link) bool { return !l.down.IsActive() }) {
		if since, err := h.links[0].down.Last(); err != nil {
			return &Outage{since, fmt.Errorf("no site can reach it: %w", err)}
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	// The site that would show that it is over may be offline.
	if since, err := h.full.Last(); err != nil && time.Since(h.tried) <= SilentAfter {
		return &Outage{since, fmt.Errorf("events of sites cannot be stored: %w", err)}
	}
	return nil
}

// stored records whether the database accepted a site's events.
func (h *Headquarters) stored(ctx context.Context, site string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tried = time.Now()
	h.full.Report(ctx, h.opts.Logger, err, "events of sites cannot be stored; they wait there", "events of sites are stored again", "site", site)
}
