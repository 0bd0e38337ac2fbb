package fleet

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/internal/engine/delivery"
	"outlog/internal/health"
)

// rivalsWarningPeriod is how long a site keeps reporting that two headquarters have responded
// to it. It is longer than the minute between two requests of an idle site.
const rivalsWarningPeriod = 90 * time.Second

// reportState holds the parts of a Report that other goroutines supply.
type reportState struct {
	mu sync.Mutex
	// problems is the site's health. The problems that stop events come first.
	problems []Problem
	// rivals names two headquarters that responded to the same request, last at rivalsSeenAt.
	rivals       []string
	rivalsSeenAt time.Time

	// fingerprint summarizes the health at the last UpdateHealth. It leaves out the texts, some of
	// which change every second.
	fingerprint string
}

// UpdateHealth sets the health that later requests report to headquarters. It returns true if the
// health, the parked events or the rival headquarters have changed since the last call. The caller
// should then make the relay send a request. A change in a reason's text alone does not count.
// UpdateHealth is safe for concurrent use.
func (u *Upstream) UpdateHealth(ctx context.Context, reasons []health.Reason) (changed bool) {
	// Leave out the reasons about the link, whose state headquarters knows itself.
	reasons = slices.DeleteFunc(slices.Clone(reasons), func(r health.Reason) bool { return r.Component == Component })
	problems := toProblems(reasons)
	fingerprint := u.healthFingerprint(ctx, reasons)

	u.reportState.mu.Lock()
	defer u.reportState.mu.Unlock()
	changed = fingerprint != u.reportState.fingerprint
	u.reportState.fingerprint = fingerprint
	u.reportState.problems = problems
	return changed
}

// toProblems converts health reasons for a Report. The problems that stop events come first, because
// a report is truncated to maxProblems.
func toProblems(reasons []health.Reason) []Problem {
	var stopping, others []Problem
	for _, reason := range reasons {
		if stopsEvents(reason) {
			stopping = append(stopping, Problem{Text: reason.String(), StopsEvents: true})
		} else {
			others = append(others, Problem{Text: reason.String()})
		}
	}
	return append(stopping, others...)
}

// healthFingerprint returns a text that changes whenever headquarters should get a new report at once.
func (u *Upstream) healthFingerprint(ctx context.Context, reasons []health.Reason) string {
	const endOfLog = math.MaxInt64 // Parked and FailedID do not depend on the cursor.
	unsent, err := delivery.ReadUnsent(ctx, u.reader, endOfLog)
	isLogUnreadable := err != nil

	fingerprint := fmt.Sprint(unsent.Parked, unsent.FailedID, isLogUnreadable, u.Rivals())
	for _, reason := range reasons {
		fingerprint += fmt.Sprint(reason.Component, reason.Symptom, reason.Severity, reason.NotReady)
	}
	return fingerprint
}

// Component is the health component for the link between a site and headquarters.
const Component = health.LinkStage

// harmlessStages are the kinds of stage whose problems do not keep events out of the local log. Most
// of them only read or prune it. SiteStage occurs at a site that is also a headquarters.
var harmlessStages = []string{
	health.ConsumerStage,
	health.BrokerStage,
	health.StreamStage,
	health.RelayStage,
	health.PruningStage,
	health.NotifyStage,
	health.SettingsStage,
	health.SiteStage,
	health.SubscriptionStage, // Its events are not for headquarters.
	CredentialsComponent,
}

// stopsEvents reports whether a health reason may keep events out of the node's local log. It
// assumes so for an unknown stage, so that a site is never shown as current by mistake.
func stopsEvents(r health.Reason) bool {
	stageKind, _ := health.SplitStage(r.Component)

	// A certificate that expires soon and a slow health check stop no events, whatever their stage.
	isHarmless := slices.Contains(harmlessStages, stageKind) || health.ExpiresSoon.Is(r) || health.ChecksSlow.Is(r)
	isSevere := r.NotReady || r.Severity == health.Problem
	return isSevere && !isHarmless
}

// Rivals returns the names of two headquarters that have recently responded to the same
// request, or nil if only one responds. It is safe for concurrent use.
func (u *Upstream) Rivals() []string {
	r := &u.reportState
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.rivalsSeenAt) > rivalsWarningPeriod {
		return nil
	}
	return slices.Clone(r.rivals)
}

// recordSecondResponse handles two responses to one request. Only one headquarters should serve a
// site, so if two different ones have responded, it stores their names in r.rivals for a warning.
func (r *reportState) recordSecondResponse(first, second []byte) {
	var names []string
	for _, data := range [][]byte{first, second} {
		resp, ok := parseResponse(data)
		// CodeUnavailable does not show a rival, because a busy headquarters sends that code even
		// to sites that have moved away.
		if !ok || resp.Error == CodeUnavailable {
			return
		}
		names = append(names, resp.Responder)
	}

	slices.Sort(names)
	if names[0] == names[1] {
		return // One headquarters may respond twice, if it has subscribed to overlapping subjects.
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.rivals, r.rivalsSeenAt = names, time.Now()
}

// addReport adds the site's backlog and health to a request. Events up to the position sentThrough
// count as sent, unless they are parked.
func (u *Upstream) addReport(ctx context.Context, req *Request, sentThrough int64) error {
	tx, err := u.reader.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	saved, err := readSavedCursor(ctx, tx)
	if err != nil {
		return err
	}
	if len(req.Events) > 0 {
		// If req retries parked event 5 while the cursor is at 90, events up to 90 still count as sent. A
		// request without events keeps its sentThrough, because a VerbBegin may start before the cursor.
		sentThrough = max(sentThrough, saved.position)
	}
	unsent, err := delivery.ReadUnsent(ctx, tx, sentThrough)
	if err != nil {
		return err
	}

	req.Head = unsent.Head
	req.Parked = unsent.Parked
	req.LagMillis = lagMillis(unsent.OldestAt, u.db.Now())
	req.Report = &Report{
		FailedID:       unsent.FailedID,
		Failure:        unsent.Failure,
		CapturesTables: u.capturesTables,
		Problems:       u.reportState.currentProblems(),
		Rivals:         u.Rivals(),
	}

	// Report the size of the backlog and some of its ids, from which headquarters can count a loss.
	backlogSize, ids, err := u.backlog.Read(ctx, tx, saved.position, sentThrough, u.backlogIDLimit(req))
	if err != nil {
		return err
	}
	req.Report.Backlog = &Backlog{Events: backlogSize, IDs: ids}

	// Also report the ids of the next event and of the head, unless the node is idle. Headquarters
	// returns the head's id in a later handshake, so that the node can detect that it was restored.
	isIdle := backlogSize <= 0 && req.Verb == VerbTail
	if !isIdle {
		req.Report.NextAndHeadIDs = strings.TrimSpace(unsent.NextID + " " + unsent.HeadID)
	}

	req.Report.truncate()
	return nil
}

// lagMillis returns the age in milliseconds of the oldest unsent event. oldestAt is that event's
// creation time in Unix microseconds, or 0 if no event waits. The result is at least 1 for a waiting
// event, because 0 means that there is none.
func lagMillis(oldestAt int64, now time.Time) int64 {
	if oldestAt == 0 {
		return 0
	}
	return max(1, (now.UnixMicro()-oldestAt)/1000)
}

// currentProblems returns a copy of the site's health.
func (r *reportState) currentProblems() []Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.problems)
}

// backlogIDLimit returns how many ids req may list from each of the backlog's three groups: the
// parked, the first and the last events. The limit is maxBacklogIDs at the full request size, and
// shrinks in proportion when lost requests have reduced that size.
func (u *Upstream) backlogIDLimit(req *Request) int {
	if req.IsHandshake {
		return 0 // Keep a handshake small, because a site repeats it for as long as it gets no response.
	}
	return maxBacklogIDs * u.sizer.limit() / maxRequestBytes
}
