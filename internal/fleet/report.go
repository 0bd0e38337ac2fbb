package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
)

// rivalsWarningPeriod is how long a site keeps reporting that two headquarters have responded
// to it. It is longer than the minute between two requests of an idle site.
const rivalsShown = 90 * time.Second

// reporter holds the parts of a Report that other goroutines supply.
type reporter struct {
	mu       sync.Mutex
	problems []Problem
	rivals   []string
	rivalsAt time.Time

	// fingerprint summarizes the health at the last UpdateHealth. It leaves out the texts, some of
	// which change every second.
	noticed string
}

// UpdateHealth sets the health that later requests report to headquarters. It returns true if
// the health or the parked events have changed since the last call. The caller should then make
// the relay send a request. It is safe for concurrent use.
func (u *Upstream) Notice(ctx context.Context, reasons []health.Reason) (changed bool) {
	b, err := delivery.ReadUnsent(ctx, private.Reader(u.db), 0)
	state := fmt.Sprint(b.Parked, b.FailedID, err != nil, u.Rivals())

	var stopping, others []Problem
	for _, r := range reasons {
		if r.Component == Component {
			continue // Headquarters knows the state of the link itself.
		}
		state += fmt.Sprint(r.Component, r.Symptom, r.Severity, r.NotReady)
		if stopsEvents(r) {
			stopping = append(stopping, Problem{Text: r.String(), StopsEvents: true})
		} else {
			others = append(others, Problem{Text: r.String()})
		}
	}

	u.reporter.mu.Lock()
	defer u.reporter.mu.Unlock()
	changed = state != u.reporter.noticed
	u.reporter.noticed = state
	u.reporter.problems = append(stopping, others...) // A report has only the first few.
	return changed
}

// Component is the health component for the link between a site and headquarters.
const Component = health.LinkStage

// harmlessStages are the kinds of stage whose problems do not keep events out of a site's log.
// Most of them only read or prune the log. SiteStage occurs at a site that is also a
// headquarters.
var readers = []string{
	health.ConsumerStage,
	health.BrokerStage,
	health.StreamStage,
	health.RelayStage,
	health.PruningStage,
	health.NotifyStage,
	health.SettingsStage,
	health.SiteStage,
	Credentials,
}

// stopsEvents reports whether a health reason may keep events from reaching a site's log. It
// assumes so for an unknown stage, so that a site is never shown as current by mistake.
func stopsEvents(r health.Reason) bool {
	kind, _ := health.SplitStage(r.Component)
	harmless := slices.Contains(readers, kind) || health.Expires.Is(r) || health.ChecksSlow.Is(r)
	return (r.NotReady || r.Severity == health.Problem) && !harmless
}

// Rivals returns the names of two headquarters that have recently responded to the same
// request, or nil if only one responds. It is safe for concurrent use.
func (u *Upstream) Rivals() []string {
	r := &u.reporter
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.rivalsAt) > rivalsShown {
		return nil
	}
	return slices.Clone(r.rivals)
}

// recordSecondResponse is called when a request gets two responses. It records the responders
// as rivals if they are different headquarters.
func (r *reporter) respondedTwice(first, second []byte) {
	var names []string
	for _, data := range [][]byte{first, second} {
		a, ok := parseAnswer(data)
		// A busy headquarters responds even to sites that have moved away, so that proves nothing.
		if !ok || a.Error == Unavailable {
			return
		}
		names = append(names, cmp.Or(a.By, "one with an older version"))
	}

	slices.Sort(names)
	if names[0] == names[1] {
		return // One headquarters has subscribed to overlapping subjects.
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.rivals, r.rivalsAt = names, time.Now()
}

// addReport adds the site's backlog and health to a request. cursor is the last position that
// headquarters will have once it has handled the request.
func (u *Upstream) report(ctx context.Context, q *Question, cursor int64) error {
	tx, err := private.Reader(u.db).BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	s, err := readStored(ctx, tx)
	if err != nil {
		return err
	}
	if len(q.Items) > 0 {
		// The request may contain only parked events, which lie before the saved cursor.
		cursor = max(cursor, s.position)
	}
	b, err := delivery.ReadUnsent(ctx, tx, cursor)
	if err != nil {
		return err
	}

	q.Head = b.Head
	q.Parked = b.Parked
	q.Waits = 0
	if b.Oldest != 0 {
		q.Waits = max(1, (u.db.Now().UnixMicro()-b.Oldest)/1000)
	}
	q.Report = &Report{
		FailedID: b.FailedID,
		Failure:  b.Failure,
		Captures: u.captures,
		Rivals:   u.Rivals(),
	}

	// The list of ids shrinks with the size limit. A probe has none, because a site that is cut off
	// repeats it, and pays for the traffic each time.
	named := maxNamed * u.size.limit() / largestRequest
	if q.Probe {
		named = 0
	}
	events, ids, err := u.backlog.Read(ctx, tx, s.position, cursor, named)
	if err != nil {
		return err
	}
	q.Report.Backlog = &Backlog{Events: events, IDs: ids}
	if q.Report.Backlog.Events > 0 || q.Do != Look {
		q.Report.Unsent = strings.TrimSpace(b.NextID + " " + b.HeadID)
	}

	u.reporter.mu.Lock()
	q.Report.Problems = slices.Clone(u.reporter.problems)
	u.reporter.mu.Unlock()
	q.Report.shorten()
	return nil
}
