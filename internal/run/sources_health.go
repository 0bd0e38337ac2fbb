package run

import (
	"context"
	"slices"
	"time"

	"outlog/internal/health"
	"outlog/internal/intake"
	"outlog/node"
)

// sourceReasons reports problems with the application's files and their rows.
func (r *Runner) sourceReasons(ctx context.Context) []node.Reason {
	return append(r.unread(), r.refusedRows(ctx)...)
}

// rereadShown is how long a warning says that a table was read again.
const rereadShown = time.Hour

func (r *Runner) unread() (list []node.Reason) {
	for _, in := range r.intakes {
		s := in.Status()
		if time.Since(s.AgainAt) < rereadShown {
			list = append(list, node.Reason{Component: "source " + s.Source, Symptom: health.Reread, Severity: health.Warning, Since: &s.AgainAt,
				Detail: s.Again, Advice: "nothing, if you expected it: known rows are skipped, new ones become events"})
		}
		reason := node.Reason{Component: "source " + s.Source, Symptom: health.Unread, Severity: health.Problem, Since: &s.Since, Advice: "the reason says what to do; events wait in the file meanwhile"}
		switch {
		case s.State == intake.Waiting:
			reason.Severity, reason.NotReady = health.Warning, true
			reason.Detail, reason.Advice = "waiting for the application: "+s.Reason, "start the application, or run its migrations"
		case s.State == intake.Failing:
			reason.Detail, reason.NotReady = s.Reason, true
		default:
			continue
		}
		list = append(list, reason)
	}
	return list
}

// refusedRows reports rows that cannot become events, under the source of the oldest.
func (r *Runner) refusedRows(ctx context.Context) []node.Reason {
	if len(r.intakes) == 0 {
		return nil
	}
	oldest, _ := intake.ListHeld(ctx, r.node.Store(), 1) // the node itself reports an unreadable log
	if len(oldest) == 0 {
		return nil
	}
	i := slices.IndexFunc(r.intakes, func(in *intake.Intake) bool { return in.Status().Source == oldest[0].Source })
	s := r.intakes[max(i, 0)].Status() // each counts the rows of all sources
	if s.Dead == 0 {
		return nil
	}
	detail := health.Count(s.Dead, "row cannot become an event", "rows cannot become events")
	if later := s.Held - s.Dead; later > 0 {
		detail += ", and " + health.Count(later, "later row of the same aggregate waits", "later rows of the same aggregates wait")
	}
	return []node.Reason{{Component: "source " + oldest[0].Source, Symptom: health.Rows, Severity: health.Problem, Since: &oldest[0].HeldAt, Detail: detail,
		Advice: "`outlog intake list` shows the reasons; correct the rows in the table, then `outlog intake redrive ID`"}}
}
