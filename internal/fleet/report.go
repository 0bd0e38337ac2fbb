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

// rivalsShown is how long a site reports two headquarters after both last responded. An idle
// site sends a request every minute.
const rivalsShown = 90 * time.Second

// reporter holds the parts of a Report that other goroutines supply.
type reporter struct {
	mu       sync.Mutex
	problems []Problem
	rivals   []string
	rivalsAt time.Time
	noticed  string // what Notice last saw, without texts that change by the second
}

// Notice passes the node's health to the following requests. It reports whether that, or the
// state of the parked events, has changed since the last call; the caller should then make the
// relay send a request. Safe from any goroutine.
func (u *Upstream) Notice(ctx context.Context, reasons []health.Reason) (changed bool) {
	b, err := delivery.ReadUnsent(ctx, private.Reader(u.db), 0)
	state := fmt.Sprint(b.Parked, b.FailedID, err != nil, u.Rivals())
	var stopping, others []Problem
	for _, r := range reasons {
		if r.Component == Component { // headquarters knows how the link is doing
			continue
		}
		state += fmt.Sprint(r.Component, r.Symptom, r.Severity, r.NotReady)
		if stopsEvents(r) {
			stopping = append(stopping, Problem{r.String(), true})
		} else {
			others = append(others, Problem{Text: r.String()})
		}
	}
	r := &u.reporter
	r.mu.Lock()
	defer r.mu.Unlock()
	changed = state != r.noticed
	r.noticed = state
	r.problems = append(stopping, others...)
	return changed
}

// Component is the component of the reasons about the link between a site and headquarters.
const Component = health.LinkStage

// readers are the kinds of stages that only read a site's log or tidy it, and the sites of a node
// that is a headquarters too.
var readers = []string{health.ConsumerStage, health.BrokerStage, health.StreamStage, health.RelayStage, health.PruningStage,
	health.NotifyStage, health.SettingsStage, health.SiteStage, Credentials}

// stopsEvents reports whether a reason may keep events from a site's log. A problem of an
// unknown stage does, so that a site is never called current by mistake.
func stopsEvents(r health.Reason) bool {
	kind, _ := health.SplitStage(r.Component)
	harmless := slices.Contains(readers, kind) || health.Expires.Is(r) || health.ChecksSlow.Is(r)
	return (r.NotReady || r.Severity == health.Problem) && !harmless
}

// Rivals names two headquarters that have recently responded to the same request, nil if there
// is only one. Safe from any goroutine.
func (u *Upstream) Rivals() []string {
	r := &u.reporter
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.rivalsAt) > rivalsShown {
		return nil
	}
	return slices.Clone(r.rivals)
}

// respondedTwice records two responses to one request, if they come from two headquarters.
func (r *reporter) respondedTwice(first, second []byte) {
	var names []string
	for _, data := range [][]byte{first, second} {
		a, ok := parseAnswer(data)
		if !ok || a.Error == Unavailable { // a busy headquarters also responds for sites that have moved
			return
		}
		names = append(names, cmp.Or(a.By, "one with an older version"))
	}
	slices.Sort(names)
	if names[0] == names[1] { // its subjects overlap
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rivals, r.rivalsAt = names, time.Now()
}

// report fills in what a request says about the site's backlog and health. cursor is the last
// position that headquarters has after the request.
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
	if len(q.Items) > 0 { // parked events lie before the cursor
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
	q.Report = &Report{FailedID: b.FailedID, Failure: b.Failure, Captures: u.captures, Rivals: u.Rivals()}
	named := maxNamed * u.size.limit() / largestRequest
	if q.Probe { // a site that is cut off pays for each try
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
