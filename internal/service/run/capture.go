package run

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/typepattern"
	"outlog/internal/service/settings"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capture"
	"outlog/internal/source/captured"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

// checkCapture assigns each captured table to one of the application's files.
func (c *Config) checkCapture() error {
	var errs []error
	for i := range c.Capture {
		s := &c.Capture[i]
		at := slices.IndexFunc(c.Databases, func(path string) bool { return s.Database != "" && realPath(path) == realPath(s.Database) })
		switch {
		case at >= 0:
			s.Database = c.Databases[at]
		case len(c.Databases) == 0:
			return c.Errorf("capture", "the application's file is missing; add database: FILE at the top level")
		case s.Database != "":
			errs = append(errs, c.Errorf(settings.CaptureKey(s.Table, "database"), "the top-level key database does not list this file; add it there"))
		case len(c.Databases) > 1:
			errs = append(errs, c.Errorf(settings.CaptureKey(s.Table, ""), "database lists several files; add database: FILE to say which has this table"))
		default:
			s.Database = c.Databases[0]
		}
		c.warnOfCapturedTypes(*s)
	}
	if c.Outbox != nil && !*c.Outbox && len(c.Capture) == 0 {
		errs = append(errs, c.Errorf("outbox", "no table is captured, so there would be no events; remove this setting, or add tables under capture"))
	}
	return errors.Join(errs...)
}

// warnOfCapturedTypes warns of an entry of a target's types that is about a captured table, but
// matches none of its events.
func (c *Config) warnOfCapturedTypes(s capture.Spec) {
	for _, t := range c.Targets {
		for _, pattern := range t.Types {
			matches := func(other capture.Spec) bool {
				return slices.ContainsFunc(other.Types(), typepattern.Matcher(pattern))
			}
			if about := strings.HasPrefix(pattern, s.Table+".") || strings.HasPrefix(pattern, s.Name()+"."); about && !slices.ContainsFunc(c.Capture, matches) {
				types := s.Types()
				c.Warnings = append(c.Warnings, fmt.Sprintf("deliver.%s.types: %q matches no event of table %s; those are %s and %s", t.Name, pattern, s.Table, strings.Join(types[:3], ", "), types[3]))
			}
		}
	}
}

// mayCapture refuses a table that was never captured and cannot be. Trouble with a known table
// does not prevent a start, because the other tables and the deliveries must continue.
func mayCapture(ctx context.Context, file *appfile.File, specs []capture.Spec, known []captured.Table) (err error) {
	reader := file.Reader()
	for _, s := range specs {
		if knownAs(known, s).Since == nil {
			err = errors.Join(err, capture.Usable(ctx, reader, s))
		}
	}
	return errors.Join(err, reader.Close())
}

// knownAs returns what the log knows about a table, or the zero value.
func knownAs(known []captured.Table, s capture.Spec) (t captured.Table) {
	if i := slices.IndexFunc(known, func(t captured.Table) bool { return strings.EqualFold(t.Name, s.Table) }); i >= 0 {
		t = known[i]
	}
	return t
}

// openCaptures creates a capture for each of the files that has captured tables.
func (r *Runner) openCaptures(ctx context.Context, files []*appfile.File) error {
	c, db := r.config, r.node.Store()
	known, err := captured.List(ctx, db.Reader())
	for i := 0; i < len(files) && err == nil; i++ {
		err = mayCapture(ctx, files[i], c.Captured(c.Databases[i]), known)
	}
	if err == nil {
		err = capture.Register(ctx, db, c.Capture)
	}
	o := capture.Options{Restored: r.restored, Redact: c.Redact, Logger: r.o.Logger.With("component", "capture")}
	for i := 0; i < len(files) && err == nil; i++ {
		if specs := c.Captured(c.Databases[i]); len(specs) > 0 {
			var next *capture.Capture
			next, err = capture.New(ctx, r.node, files[i].Reader(), specs, o)
			r.captures = append(r.captures, next)
		}
	}
	return err
}

// captureReasons reports problems with captured tables.
func (r *Runner) captureReasons(ctx context.Context) (list []node.Reason) {
	add := func(table string, reasons []node.Reason) {
		for _, reason := range reasons {
			reason.Component = captured.Component(table)
			list = append(list, reason)
		}
	}
	var all []capture.Status
	for _, c := range r.captures {
		all = append(all, c.Status()...)
	}
	for _, s := range all {
		add(s.Table, slices.Concat(uncaptured(s), partlyCaptured(s)))
	}
	list = slices.Concat(list, gaps(all, capture.NewCopy), gaps(all, capture.RestoredCopy))
	known, _ := captured.List(ctx, r.node.Store().Reader()) // the node itself reports an unreadable log
	for _, t := range known {
		if !t.Listed && t.Rows > 0 {
			add(t.Name, []node.Reason{{Symptom: health.Copy, Severity: health.Warning, Detail: "it is no longer listed under capture, but the copy of its " + human.Count(t.Rows, "row", "rows") + " is kept",
				Advice: "`outlog capture remove " + human.Word(t.Name) + "` deletes the copy; if you list the table again instead, the changes in between become events"}})
		}
	}
	return list
}

// uncaptured reports a table from which no events come, or no deletions.
func uncaptured(s capture.Status) []node.Reason {
	reason := node.Reason{Symptom: health.Uncaptured, Severity: health.Problem, NotReady: true, Since: &s.Since, Detail: s.Reason,
		Advice: "the changes in between become events once the cause is fixed; a change of the configuration requires a restart"}
	brief := time.Since(s.Since) < absentPatience
	switch {
	case s.State == captured.NeedsAccept:
		reason.Symptom = health.Emptied
		reason.Advice = "if that was intended, `outlog capture accept " + human.Word(s.Table) + "` sends the deletions; if not, put the rows or the file back. For a table that is purged regularly, set `deletions: send` or `deletions: ignore`"
	case s.State == captured.Waiting && s.Absent:
		reason.Advice = "start the application or finish its migration; if the table was renamed, list its new name under capture with `as: " + human.Printable(s.As) + "`, and restart"
		if brief {
			reason.Severity, reason.NotReady = health.Warning, false
		}
	case s.State == captured.Waiting && !brief:
		reason.Advice = "outlog continues 5 s after the last change of the schema"
	case s.Full:
		reason.Advice = "make room: the copy of the table counts towards max_disk, and pruning does not shrink it, so raise max_disk or capture fewer columns if it does not fit"
	case s.State != captured.Failing:
		return nil
	}
	return []node.Reason{reason}
}

// partlyCaptured reports changes of a table that make no events.
func partlyCaptured(s capture.Status) []node.Reason {
	var details, advice []string
	severity := health.Warning
	if len(s.Dropped) > 0 {
		details = []string{"these listed columns have left the table: " + human.Printable(strings.Join(s.Dropped, ", "))}
		advice = []string{s.DroppedAdvice}
		severity = health.Problem
	}
	if len(s.NewColumns) > 0 {
		details = append(details, "these columns were added after its first scan, and are not captured: "+human.Printable(strings.Join(s.NewColumns, ", ")))
		advice = append(advice, "replace `columns: all` by a list, with or without the new columns, and restart")
	}
	if s.Skipped > 0 {
		details = append(details, fmt.Sprintf("%s no events, because another row has the same key, such as %s", human.Count(s.Skipped, "row makes", "rows make"), s.SkippedID))
		advice = append(advice, "give each row a key of its own")
	}
	if len(details) == 0 {
		return nil
	}
	return []node.Reason{{Symptom: health.Partly, Severity: severity, Detail: strings.Join(details, "; "), Advice: strings.Join(advice, "; ")}}
}

// gaps reports, in one reason, the tables that recently had a kind of gap.
func gaps(all []capture.Status, gap capture.Gap) []node.Reason {
	all = slices.DeleteFunc(slices.Clone(all), func(s capture.Status) bool { return s.Gap != gap || time.Since(s.GapAt) >= noticeShown })
	if len(all) == 0 {
		return nil
	}
	component, table := captured.Component(all[0].Table), human.Word(all[0].Table)
	if len(all) > 1 {
		component, table = fmt.Sprint(len(all), " captured tables"), "TABLE"
	}
	advice := "`outlog capture resend " + table + "` sends every row as it is now, but no deletions"
	if gap == capture.NewCopy {
		advice = "on a first start this needs no action; otherwise " + advice
	}
	return []node.Reason{{Component: component, Symptom: health.Fresh, Severity: health.Warning, Since: &all[0].GapAt, Detail: string(gap), Advice: advice}}
}
