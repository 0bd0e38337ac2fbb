package run

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/human"
	"outlog/internal/health"
	"outlog/internal/run/capture"
	"outlog/node"
)

// reportTables adds the problems of the captured tables to a health report.
func (r *Runner) reportTables(ctx context.Context, report *health.Report) error {
	var statuses []capture.Status
	for _, c := range r.captures {
		statuses = append(statuses, c.Status()...)
	}

	for _, s := range statuses {
		if s.State == capturestate.Starting {
			report.MarkUnchecked(capturestate.Component(s.Table))
		}
		// If the application has yet to create the table, count the wait before a restart too.
		s.Since = r.includeEarlierWait(s.Expected, s.Since)
		report.Add(slices.Concat(notCapturedReasons(s), partlyCapturedReasons(s))...)
	}
	report.Add(slices.Concat(gapReasons(statuses, capture.NewCopy), gapReasons(statuses, capture.RestoredCopy))...)

	storedTables, err := capturestate.List(ctx, r.reader)
	for _, t := range storedTables {
		if !t.Listed && t.Rows > 0 {
			report.Add(health.CopyKept.Reason(capturestate.Component(t.Name),
				"it is no longer listed under capture, "+
					"but the copy of its "+human.Count(t.Rows, "row", "rows")+" is kept",
				"`outlog capture remove "+human.ShellQuote(t.Name)+
					"` deletes the copy; if you list the table again instead, the changes in between become events"))
		}
	}
	return err
}

// notCapturedReasons reports a table that produces no events, or whose deletions wait for an
// operator.
func notCapturedReasons(table capture.Status) []node.Reason {
	var kind *health.Kind
	var advice string
	switch {
	case table.State == capturestate.NeedsAccept:
		kind = health.TableEmptied
		advice = "if that was intended, `outlog capture accept " + human.ShellQuote(table.Table) + "` " +
			"sends the deletions; if not, put the rows or the file back. " +
			"For a table that is purged regularly, set `deletions: send` or `deletions: ignore`"
	case table.Expected && time.Since(table.Since) < migrationGracePeriod:
		kind = health.TableExpected
		advice = awaitingMigrationsAdvice
	case table.State == capturestate.Waiting && table.Absent:
		kind = health.TableAbsent
		advice = "start the application or finish its migration; " +
			"if the table was renamed, list its new name under capture with `as: " + human.Printable(table.As) +
			"`, and restart"
	case table.State == capturestate.Waiting:
		kind = health.TableMigrating
		advice = "outlog continues 5 s after the last change of the schema"
	case table.LogUnavailable:
		kind = health.ChangesNotStored
		advice = "free some space: the copy of the table counts towards max_disk, and pruning does not shrink it, " +
			"so raise max_disk or capture fewer columns if it does not fit"
	case table.State == capturestate.Failing:
		kind = health.TableNotCaptured
		advice = "the changes in between become events once the cause is fixed; " +
			"a change of the configuration requires a restart"
	default:
		return nil
	}
	return []node.Reason{kind.ReasonSince(capturestate.Component(table.Table), table.Since, table.Reason, advice)}
}

// partlyCapturedReasons reports the columns and rows of a table whose changes produce no events.
func partlyCapturedReasons(table capture.Status) []node.Reason {
	var details, advice []string
	if len(table.NewColumns) > 0 {
		details = append(details, "these columns were added after its first scan, "+
			"and are not captured: "+human.Printable(strings.Join(table.NewColumns, ", ")))
		advice = append(advice, "replace `columns: all` by a list, with or without the new columns, and restart")
	}
	if table.Skipped > 0 {
		details = append(details, fmt.Sprintf("%s no events, because another row has the same key, such as %s",
			human.Count(table.Skipped, "row makes", "rows make"), table.SkippedID))
		advice = append(advice, "give each row a key of its own")
	}

	if len(details) == 0 {
		return nil
	}
	component := capturestate.Component(table.Table)
	return []node.Reason{health.CaptureIncomplete.Reason(component, strings.Join(details, "; "), strings.Join(advice, "; "))}
}

// gapReasons warns that changes to captured tables may have been missed. That happens when outlog's
// copy of a table is new or was restored from a backup, and gap selects one of these two causes.
// All recently affected tables share one health reason.
func gapReasons(tables []capture.Status, gap capture.Gap) []node.Reason {
	affected := slices.DeleteFunc(slices.Clone(tables), func(s capture.Status) bool {
		return s.Gap != gap || time.Since(s.GapAt) >= noticeLifetime
	})
	if len(affected) == 0 {
		return nil
	}

	component := capturestate.Component(affected[0].Table)
	tableArg := human.ShellQuote(affected[0].Table)
	if len(affected) > 1 {
		component = fmt.Sprint(len(affected), " captured tables")
		tableArg = "TABLE"
	}

	advice := "`outlog capture resend " + tableArg + "` sends every row as it is now, but no deletions"
	kind := health.DirectoryFresh
	if gap == capture.NewCopy {
		kind = health.CaptureBegun
		advice = "on a first start this needs no action; otherwise " + advice
	}
	return []node.Reason{kind.ReasonSince(component, affected[0].GapAt, string(gap), advice)}
}
