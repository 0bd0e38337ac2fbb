package headquarters

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"outlog/broker"
	"outlog/internal/fleet"
	"outlog/internal/platform"
	"outlog/internal/retry"
	"outlog/outbox"
	"outlog/store"
)

//go:embed migrations/*.sql
var files embed.FS

// Migrations makes headquarters' tables in its log's database: for
// node.Options.Migrations.
var Migrations = store.Migrations{Table: "fleet_migrations", FS: files, Dir: "migrations"}

// Options configures Headquarters. The zero value of each field is its default.
type Options struct {
	// Subjects are where sites publish to: the last token of each is the site's name, or *
	// for any. Empty: up.*
	Subjects []string
	// KeepIDs leaves aggregate ids as the sites have them, for ids that are unique
	// among all sites. Default: SITE/ID.
	KeepIDs bool
	// Logger receives messages. nil: none; warnings and errors go to slog.Default().
	Logger *slog.Logger
}

// Headquarters takes the events of all sites into a log.
type Headquarters struct {
	db   *store.DB
	log  *outbox.Log
	line *broker.Line
	opts Options

	turns *turns

	apart retry.Outage // the connection is down
	full  retry.Outage // events cannot be stored

	mu     sync.Mutex
	seen   map[int64]sighting // by log, since it was last stored
	tried  time.Time          // when events were last to be stored
	strays map[string]*stray  // by site
}

// stray counts a site's consecutive questions that do not continue at this headquarters'
// place. A node reconciles after each, so the count stays at one unless another headquarters
// is answering it.
type stray struct {
	since time.Time
	count int
}

// strayed is the count at which a second headquarters is reported.
const strayed = 3

// Outage is why headquarters takes no events.
type Outage struct {
	Since time.Time
	Err   error
}

// sighting is what a question says beside its events.
type sighting struct{ at, held, head, waitsSince int64 }

// New returns a headquarters that fills log, which is db's. It does no I/O. db
// must have been opened with Migrations.
func New(db *store.DB, log *outbox.Log, line *broker.Line, o Options) *Headquarters {
	if len(o.Subjects) == 0 {
		o.Subjects = []string{fleet.Subject + ".*"}
	}
	o.Logger = platform.LoggerOption(o.Logger)
	return &Headquarters{db: db, log: log, line: line, opts: o, turns: newTurns(db), seen: map[int64]sighting{}, strays: map[string]*stray{}}
}

// room is how many bytes of questions are held at a time: some 40,000 events, compressed,
// or 4,000 questions with one. It bounds memory. A site that finds no room is refused at
// once, so its backoff grows fast, and headquarters later waits for it with nothing to do.
const room = 1 << 20

// seenEvery is how often the sightings of sites are stored.
const seenEvery = time.Second

// Run takes events until ctx ends. An unreachable server is not an error: Outage reports it.
func (h *Headquarters) Run(ctx context.Context) {
	var parts sync.WaitGroup
	defer h.line.Close()
	defer parts.Wait()
	parts.Go(func() { h.turns.run(ctx) })
	parts.Go(func() {
		for retry.Pause(ctx, seenEvery) {
			h.noteSeen(ctx)
		}
		h.noteSeen(context.WithoutCancel(ctx))
	})
	for ctx.Err() == nil {
		err := h.listen(ctx, func() { h.apart.Tell(ctx, h.opts.Logger, nil, "", "sites reach headquarters again") })
		if err == nil {
			return
		}
		h.apart.Tell(ctx, h.opts.Logger, err, "no site can reach headquarters", "")
		retry.Pause(ctx, h.apart.Delay(50*time.Millisecond, 10*time.Second))
	}
}

// steadyAfter is how long a connection must last to end an outage. The connection may
// report a refused subscription just after it has reported that it listens.
const steadyAfter = time.Second

// listen answers questions until ctx or the connection ends. It calls steady once the
// connection has lasted for steadyAfter, and never after it has returned.
func (h *Headquarters) listen(ctx context.Context, steady func()) error {
	var waiting sync.WaitGroup
	defer waiting.Wait()
	connected, cancel := context.WithCancel(ctx)
	defer cancel()
	return h.line.Answer(ctx, h.opts.Subjects, broker.Answers{Answer: h.answer, Room: room, Busy: busy, Ready: func() {
		waiting.Go(func() {
			if retry.Pause(connected, steadyAfter) {
				steady()
			}
		})
	}})
}

// Outage returns why headquarters takes no events, nil if it does. Safe from any goroutine.
func (h *Headquarters) Outage() *Outage {
	if since, err := h.apart.Last(); err != nil {
		return &Outage{since, fmt.Errorf("no site can reach it: %w", err)}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	// The site that would show that it is over may be offline.
	if since, err := h.full.Last(); err != nil && time.Since(h.tried) <= SilentAfter {
		return &Outage{since, fmt.Errorf("events of sites cannot be stored: %w", err)}
	}
	for site, s := range h.strays {
		if s.count >= strayed {
			return &Outage{Since: s.since, Err: fmt.Errorf("another headquarters answers site %s: `collect.subject` must differ between the two", site)}
		}
	}
	return nil
}

// follow records whether a site's question continued at this headquarters' place.
func (h *Headquarters) follow(site string, follows bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.strays[site]
	switch {
	case follows:
		delete(h.strays, site)
	case s == nil:
		h.strays[site] = &stray{time.Now(), 1}
	default:
		s.count++
	}
}

// stored notes whether a site's events could be stored.
func (h *Headquarters) stored(ctx context.Context, site string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tried = time.Now()
	h.full.Tell(ctx, h.opts.Logger, err, "events of sites cannot be stored; they wait there", "events of sites are stored again", "site", site)
}

// moved is the error for a question that another headquarters answers: this one stays silent.
const moved = "moved"

// errBusy is the reason given to a question that finds no room, or gets no turn in time.
var errBusy = errors.New("it has much to do; this site's turn comes soon")

// busy is errBusy as an answer.
var busy, _ = json.Marshal(fleet.Answer{Error: fleet.Unavailable, Reason: errBusy.Error()})

// answer answers one question, unless it is another headquarters' to answer.
func (h *Headquarters) answer(ctx context.Context, subject string, data []byte) []byte {
	site := subject[strings.LastIndexByte(subject, '.')+1:]
	a, err := h.reply(ctx, site, data)
	if err != nil {
		a = fleet.Answer{Error: fleet.Unavailable, Reason: err.Error()}
	}
	if a.Error == moved {
		return nil
	}
	text, _ := json.Marshal(a) // none of its values can fail
	return text
}

func (h *Headquarters) reply(ctx context.Context, site string, data []byte) (a fleet.Answer, err error) {
	q, err := fleet.Decode(data)
	if err == nil {
		err = check(q, site)
	}
	if err != nil {
		return fleet.Answer{Error: fleet.Invalid, Reason: "the question cannot be read: " + err.Error()}, nil
	}
	switch q.Do {
	case "look":
		l, found, err := find(ctx, h.db.Reader(), site, q.Name)
		if err != nil {
			return a, err // a node that is told its log is unknown would begin another one
		}
		if !found {
			return unknown(ctx, h.db.Reader(), site, a)
		}
		h.see(l.number, q)
		return l.answer(), nil
	case "begin":
		a, err = h.begin(ctx, site, q)
	case "take":
		if !h.turns.do(ctx, len(q.Items), func() { a, err = h.take(ctx, site, q) }) {
			return a, errBusy
		}
		h.follow(site, a.Error != fleet.Conflict)
	default:
		return fleet.Answer{Error: fleet.Invalid, Reason: fmt.Sprintf("headquarters does not know the question %q; it may need a newer version", q.Do)}, nil
	}
	if err != nil || a.Stored > 0 {
		h.stored(ctx, site, err)
	}
	return a, err
}

// check refuses a question that no real node would send.
func check(q *fleet.Question, site string) error {
	switch {
	case !fleet.SiteForm.MatchString(site):
		return fleet.ErrSite
	case len(q.Name) > 64 || q.Name == "" && q.Do != "look":
		return errors.New("the log has no name")
	case len(q.LogID) > 64 || len(q.Host) > 4096:
		return errors.New("a name is too long")
	case q.Seq >= 1<<62 || q.Prev < 0 || q.Held < 0 || q.Head < 0 || q.Waits < 0 || q.Waits > 1<<50:
		return errors.New("a number is out of range")
	}
	return nil
}

// see remembers that a log's node asked.
func (h *Headquarters) see(log int64, q *fleet.Question) {
	now := h.db.Now()
	s := sighting{at: now.UnixMicro(), held: q.Held, head: q.Head}
	if q.Waits > 0 {
		s.waitsSince = now.Add(-time.Duration(q.Waits) * time.Millisecond).UnixMicro()
	}
	h.mu.Lock()
	h.seen[log] = s
	h.mu.Unlock()
}

// noteSeen stores what see remembered. Losing it in a power cut does no harm.
func (h *Headquarters) noteSeen(ctx context.Context) {
	h.mu.Lock()
	seen := h.seen
	h.seen = map[int64]sighting{}
	h.mu.Unlock()
	if len(seen) == 0 {
		return
	}
	err := h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		for log, s := range seen {
			if _, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET seen_at = ?, held = ?, head = ?, waits_since = ? WHERE number = ?`, s.at, s.held, s.head, s.waitsSince, log); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		h.opts.Logger.Debug("it is not stored when sites were seen", "error", err)
	}
}
