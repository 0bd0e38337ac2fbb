package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// WhyUnchanged says why Redrive, Discard or Resend found nothing to change for a selector.
func WhyUnchanged(ctx context.Context, db *store.DB, s Selector) (string, error) {
	if s.EventID != "" {
		return whyNotEvent(ctx, db, s)
	}
	s.States, s.Shown = Dead|Retrying|Rerunning, nil // no event is dead, or it would have changed
	found, err := s.read(ctx, db)
	switch {
	case err != nil:
		return "", err
	case len(found.rows) > 0 && len(found.events) == 0 && s.Aggregate != nil:
		return "the aggregate has an invalid row; add --target " + parked.InvalidRows + " to give that up", nil
	case len(found.rows) > 0 && len(found.events) == 0:
		return "--all does not give up invalid rows; use --target " + parked.InvalidRows + " for those", nil
	case len(found.events) > 0:
		return fmt.Sprintf("no selected event is dead, but %s; add --failing to include them",
			human.Count(int64(len(found.events)), "is failing", "are failing")), nil
	case s.Aggregate != nil:
		return "no selected event is dead or waiting for a retry; `outlog explain " + human.Word(s.Aggregate.Type+"/"+s.Aggregate.ID) + "` shows their states, and the id that a delayed event needs here", nil
	case s.Fingerprint != "":
		return "no event with this error is dead or waiting for a retry; `outlog deliveries --group` shows the errors", nil
	}
	return "no event is dead or waiting for a retry", nil
}

// whyNotEvent describes the state of the selected event at each selected consumer.
func whyNotEvent(ctx context.Context, db *store.DB, s Selector) (string, error) {
	x, err := ExplainEvent(ctx, db, s.EventID)
	if errors.Is(err, outbox.ErrNotFound) {
		h, held, err := FindRow(ctx, db, s.EventID)
		switch {
		case held && h.State == parked.Blocked:
			return "its row waits for an earlier, invalid row of its aggregate", nil
		case held && h.State != parked.Dead:
			return "its row is already being read again", nil
		}
		return "`outlog deliveries` lists them", err
	}
	var states []string
	for _, f := range x.Consumers {
		if s.Consumer == "" || s.Consumer == f.Name {
			states = append(states, f.Name+": "+f.Describe()+f.LeaseAdvice(x.EventID))
		}
	}
	if len(states) == 0 {
		return "the event is not dead or waiting for a retry there", err
	}
	return strings.Join(states, "; "), nil
}

// Describe says in a few words what the state of the delivery is.
func (f *Fate) Describe() string {
	switch p := f.Parked; {
	case f.DelayedUntil != nil:
		return "delayed until " + f.DelayedUntil.Format(time.RFC3339) + " by its not_before header"
	case f.Overtaken:
		return "skipped, because a newer event of its aggregate had been sent when its type was added"
	case p == nil && f.State == "pending" && f.Paused:
		return "not tried yet, because it is paused"
	case f.Filtered:
		return "skipped, because its `when` expression did not accept the event"
	case p == nil:
		return finishedStates[f.State]
	case p.State == parked.Blocked && f.WaitsFor != nil:
		return "waiting for the earlier event " + f.WaitsFor.EventID + " of its aggregate"
	case f.LeasedUntil != nil:
		return "a worker holds it until " + f.LeasedUntil.Format(time.RFC3339) + ", or longer if it extends its lease"
	case f.Interrupted:
		return "its attempt was interrupted, and the next start repeats it"
	case p.State == parked.Running:
		return "an attempt is running or about to begin; try again when it has ended"
	case p.State == parked.Dead:
		return "dead"
	case f.Failing:
		return "waiting for a retry"
	}
	return "waiting for its turn"
}

// finishedStates describes each state of a consumer.Outcome other than parked.
var finishedStates = map[string]string{
	"applied":     "already delivered",
	"discarded":   "already given up",
	"skipped":     "skipped",
	"pending":     "not tried yet",
	"passed_over": "it does not receive this type, or started after this event",
}

// WaitsForRate says that a rate limits how soon the delivery gets its next attempt. It returns "" if
// there is no limit, or the delivery is not due.
func (f *Fate) WaitsForRate(limit dispatch.Rate, now time.Time) string {
	rate := limit.PerSecond
	retryIsDue := f.Parked != nil && f.Parked.NextAttemptAt != nil && !f.Parked.NextAttemptAt.After(now)
	due := f.State == "pending" || retryIsDue
	if rate == 0 || f.Paused || f.LeasedUntil != nil || !due {
		return ""
	}
	return "the `rate` of " + f.Name + " limits it to " + limit.String()
}
