package run

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/service/settings"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

const (
	// noticeShown is how long a notice of an intake stays a warning.
	noticeShown = time.Hour
	// absentPatience is how long a file or table may be missing after the start, while the
	// application starts too.
	absentPatience = 30 * time.Second
	// Finished rows that cannot be deleted are a warning from so many on, after so long.
	stuckRows     = 100
	stuckPatience = 10 * time.Second
)

// sourceReasons reports problems with the application's files and their rows.
func (r *Runner) sourceReasons(ctx context.Context) (list []node.Reason) {
	if len(r.intakes)+len(r.captures) == 0 {
		return nil
	}
	invalid, _ := intake.CountHeld(ctx, r.node.Store()) // the node itself reports an unreadable log
	for _, in := range r.intakes {
		s := in.Status()
		own := slices.Concat(unread(s), invalidRows(s, invalid[s.Source]), noticeReasons(s), keptRows(s))
		if _, trouble := r.node.Store().Trouble(); trouble == nil {
			own = append(own, hungImport(in.BusySince())...)
		}
		for _, reason := range own {
			reason.Component = "source " + s.Source
			list = append(list, reason)
		}
		delete(invalid, s.Source)
	}
	for path, held := range invalid {
		list = append(list, node.Reason{Component: "source " + path, Symptom: health.Rows, Severity: health.Warning, Since: &held.Since,
			Detail: "it has rows that were never imported, but is no longer listed under database",
			Advice: "list it again and restart, so that its rows can be corrected and delivered; `outlog intake list` shows them"})
	}
	return list
}

// unread reports a source from which nothing is imported.
func unread(s intake.Status) []node.Reason {
	reason := node.Reason{Symptom: health.Unread, Severity: health.Problem, NotReady: true, Since: &s.Since, Detail: s.Reason,
		Advice: "rows wait in the table until the cause is fixed; a change of the configuration requires a restart"}
	switch {
	case s.State == intake.Waiting && (s.Read || s.Optional):
		reason.Advice = "put the file or the table back, or correct database in the configuration; outlog continues as soon as it is there"
		if s.Optional {
			reason.Advice += ". " + settings.OnlyCapture + " and restart"
		}
	case s.State == intake.Waiting:
		reason.Detail, reason.Advice = "waiting for the application: "+s.Reason, "start the application, or run its migrations"
		if time.Since(s.Since) < absentPatience {
			reason.Severity = health.Warning
		}
	case s.State != intake.Failing:
		return nil
	}
	return []node.Reason{reason}
}

// hungImport reports a step of the import that does not end.
func hungImport(since *time.Time) []node.Reason {
	if since == nil || time.Since(*since) < time.Minute {
		return nil
	}
	return []node.Reason{health.Hung("", health.Unread, *since, "one step of the import has been running for "+human.Duration(time.Since(*since)),
		"check the disk that the file is on; restarting loses nothing")}
}

// invalidRows reports rows that cannot become events.
func invalidRows(s intake.Status, held intake.HeldCount) []node.Reason {
	if held.Dead == 0 {
		return nil
	}
	detail := human.Count(held.Dead, "row cannot become an event", "rows cannot become events")
	if later := s.Held - held.Dead; later > 0 {
		detail += ", and " + human.Count(later, "later row of the same aggregate waits", "later rows of the same aggregates wait")
	}
	return []node.Reason{{Symptom: health.Rows, Severity: health.Problem, Since: &held.Since, Detail: detail,
		Advice: "`outlog intake list` shows the reasons; correct the rows in the table, then `outlog retry ID`"}}
}

// noticeTexts has the symptom and the advice for each kind of notice.
var noticeTexts = map[intake.Kind][2]string{
	intake.Fresh:    {health.Fresh, "receivers must skip each event_id that they know; if they now refuse the signature, give them the secret that `outlog secret NAME` prints"},
	intake.Reread:   {health.Reread, "check that this was intended; rows that were imported before are skipped, and all others are delivered"},
	intake.Reused:   {health.Odd, "give each row an event_id of its own, or leave the column to its default"},
	intake.Repeated: {health.Odd, "if it was meant as another event, insert it with an event_id of its own"},
	intake.Late:     {health.Odd, "leave the column id to SQLite, and do not change a row after its commit"},
	intake.Unclear:  {health.Odd, "correct what the application writes"},
}

// noticeReasons reports recent notices. Those with one symptom become one reason.
func noticeReasons(s intake.Status) (list []node.Reason) {
	for _, n := range s.Notices {
		if time.Since(n.At) >= noticeShown {
			continue
		}
		symptom, advice := noticeTexts[n.Kind][0], noticeTexts[n.Kind][1]
		list = withReason(list, node.Reason{Symptom: symptom, Severity: health.Warning, Since: &n.At, Detail: n.Text, Advice: advice})
	}
	if s.Unprotected && !slices.ContainsFunc(list, func(r node.Reason) bool { return r.Symptom == health.Fresh }) {
		list = append(list, node.Reason{Symptom: health.Fresh, Severity: health.Warning,
			Detail: "events from before the upgrade are not delivered yet, and the earlier version may have deleted their rows",
			Advice: "do not delete or restore the data directory until they are delivered or discarded"})
	}
	return list
}

// keptRows reports why delivered rows stay in a table although the settings do not keep them.
func keptRows(s intake.Status) []node.Reason {
	switch {
	case s.Shared != "" && s.Shared != appfile.SharedBySettings:
		return []node.Reason{{Symptom: health.Kept, Severity: health.Warning, Detail: "delivered rows are not deleted, because " + human.Printable(s.Shared),
			Advice: "if no other program needs the rows, set `remove_rows: true` and restart; `remove_rows: false` keeps them without this warning"}}
	case s.Stuck != nil && s.Stuck.Unshared:
		return []node.Reason{{Symptom: health.Kept, Severity: health.Warning, Since: &s.Stuck.Since, Detail: "delivered rows cannot be deleted: " + s.Stuck.Reason,
			Advice: "run outlog on the same side of a virtual machine as the application; otherwise stop the application before you run `outlog trim`, or set `remove_rows: false`"}}
	case s.Stuck == nil || s.Stuck.Rows < stuckRows || time.Since(s.Stuck.Since) < stuckPatience:
		return nil
	}
	return []node.Reason{{Symptom: health.Kept, Severity: health.Warning, Since: &s.Stuck.Since,
		Detail: fmt.Sprintf("at least %d delivered rows cannot be deleted: %s", s.Stuck.Rows, s.Stuck.Reason),
		Advice: trimAdvice + "; `remove_rows: false` keeps them without this warning"}}
}

const trimAdvice = "`outlog trim` deletes them (first stop an application that runs in a virtual machine or does not use SQLite's default locks)"
