package cli

import (
	"fmt"
	"io"
	"slices"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/cli/terminal"
	"outlog/internal/deliver"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
)

// progressRow is a target, a consumer or a relay in the table of a status.
type progressRow struct {
	name, state string
	position    int64
	delivery.Backlog
	lastSuccess *time.Time
	isUnhealthy bool
	isMirror    bool
}

// rows returns the rows of the snapshot, with the names and states that `outlog targets --json` has.
func (d *statusDocument) rows() (list []progressRow) {
	for _, r := range d.Rows() {
		list = append(list, progressRow{
			name:        d.nameOf(r),
			state:       d.stateOf(r),
			position:    r.Position,
			Backlog:     r.Backlog,
			lastSuccess: r.LastSuccess,
			isUnhealthy: r.Verdict.Level != health.OK,
			isMirror:    r.IsRelay() && d.Relay.Mirror,
		})
	}
	return list
}

func (d *statusDocument) nameOf(r admin.Row) string {
	switch {
	case r.Name == parked.Upstream:
		return "headquarters"
	case r.IsRelay() && d.Relay.Mirror:
		return "mirror"
	case r.IsRelay():
		return d.Program.Words.Relay
	}
	return human.Printable(r.Name)
}

// stateOf returns the column STATE. A target shows its full health state. Relays and Go
// consumers show it only for serious problems, such as being stalled.
func (d *statusDocument) stateOf(r admin.Row) string {
	state := r.Verdict.State
	switch {
	case r.IsRelay() && d.Owner == nil:
		return "stopped"
	case r.IsRelay() && slices.Contains([]string{health.Stalled, health.Offline, health.NotConnected}, state):
		return state
	case r.IsRelay():
		return "running"
	case d.Program.IsRun && r.Running:
		return state
	case d.Program.IsRun && d.Owner != nil:
		return "removed"
	case slices.Contains([]string{health.Stalled, health.Blocked, health.Failing, health.AwaitsReplica}, state):
		return r.State() + ", " + state
	}
	return r.State()
}

// printTargets writes the deliveries of each target of `outlog run`.
func (d *statusDocument) printTargets(w io.Writer) error {
	rows := d.rows()
	if len(rows) == 0 {
		_, err := fmt.Fprintln(w, "There are no targets, so events are only stored.")
		return err
	}

	rows = slices.DeleteFunc(rows, func(r progressRow) bool { return d.IsOwnTarget(r.name) })
	if len(rows) == 0 {
		return nil
	}

	// The columns RUNNING and DELAYED appear only if some target has such events.
	anyRunning := slices.ContainsFunc(rows, func(r progressRow) bool { return r.Jobs().Running > 0 })
	anyDelayed := slices.ContainsFunc(rows, func(r progressRow) bool { return r.Scheduled > 0 })
	waitingCells := func(waiting, running, delayed string) string {
		if anyRunning {
			waiting += "\t" + running
		}
		if anyDelayed {
			waiting += "\t" + delayed
		}
		return waiting
	}

	t := terminal.NewList(w)
	fmt.Fprintf(t, "TARGET\tSTATE\t%s\tFAILING\tDEAD\tOLDEST\tLAST DELIVERY%s\n",
		waitingCells("WAITING", "RUNNING", "DELAYED"), d.trendHeading())
	for _, r := range rows {
		delay, last := "-", "-"
		if r.DelaySeconds > 0 {
			delay = formatSeconds(r.DelaySeconds)
		}
		if r.lastSuccess != nil {
			last = human.Duration(max(0, d.At.Sub(*r.lastSuccess))) + " ago"
		}
		jobs := r.Jobs()
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\t%s%s%s\n",
			r.name, r.state,
			waitingCells(health.FormatCount(jobs.Waiting), health.FormatCount(jobs.Running), health.FormatCount(r.Scheduled)),
			health.FormatCount(jobs.Failing), health.FormatCount(r.Dead), delay, last, d.trend(r), AlarmIf(r.isUnhealthy))
	}
	return t.Flush()
}

// printThrottledRates writes the current rate of each target that is slowed down by its
// receiver's rate limit.
func (d *statusDocument) printThrottledRates(w io.Writer) error {
	for _, c := range d.Consumers {
		rate := c.ThrottledRateText()
		if rate == "" {
			continue
		}

		line := fmt.Sprintf("%s: slowed to %s by its receiver's rate limit", human.Printable(c.Name), rate)
		if c.ProbeFailure != "" { // An outage may have followed the limit.
			line += "; last failure: " + human.Printable(retry.FirstLine(c.ProbeFailure))
		}
		if _, err := fmt.Fprintf(w, "\n%s\n", line); err != nil {
			return err
		}
	}
	return nil
}

// printFilters writes how many recent events each target's filter `when` has passed and
// skipped.
func (d *statusDocument) printFilters(w io.Writer) error {
	var lines string
	for _, c := range d.Consumers {
		recent := c.Recent
		if recent == nil {
			continue
		}

		hasFilter := d.config != nil && slices.ContainsFunc(d.config.Targets, func(t deliver.Spec) bool {
			return t.Name == c.Name && t.When != ""
		})
		doesJobs := d.config != nil && slices.ContainsFunc(d.config.Targets, func(t deliver.Spec) bool {
			return t.Name == c.Name && len(t.ScheduledTypes) > 0
		})
		if recent.Skipped > 0 && (doesJobs || d.IsOwnTarget(c.Name)) && !hasFilter {
			lines += fmt.Sprintf("%s: skipped %s, because a later one was due, or it had expired\n",
				human.Printable(c.Name), human.Count(recent.Skipped, "run", "runs"))
		} else if recent.Skipped > 0 || (hasFilter && recent.Delivered > 0) {
			total := human.Count(recent.Delivered+recent.Skipped, "recently finished event", "recently finished events")
			lines += fmt.Sprintf("%s: of %s, `when` passed %s and skipped %s\n",
				human.Printable(c.Name), total, human.Number(recent.Delivered), human.Number(recent.Skipped))
		}
	}

	if lines == "" {
		return nil
	}
	_, err := fmt.Fprint(w, "\n", lines)
	return err
}

// printCursors writes the position and the lag of each relay and consumer. BEHIND and PARKED add up
// to the waiting and failing events, without the delayed ones.
func (d *statusDocument) printCursors(w io.Writer) error {
	t := terminal.NewList(w)
	fmt.Fprintf(t, "\tPOSITION\tBEHIND\tOLDEST\tPARKED\tDEAD\tSTATE%s\n", d.trendHeading())
	for _, r := range d.rows() {
		fmt.Fprintf(t, "%s\t%d\t%s\t%s\t%s\t%s\t%s%s%s\n",
			r.name, r.position, d.behindText(r), oldestText(r.LagEvents, r.LagSeconds),
			health.FormatCount(r.Due-r.LagEvents), health.FormatCount(r.Dead),
			r.state, d.trend(r), AlarmIf(r.isUnhealthy))
	}
	return t.Flush()
}

// behindText returns the column BEHIND. A mirror is behind its stream, and not behind the log.
func (d *statusDocument) behindText(r progressRow) string {
	if !r.isMirror {
		return fmt.Sprint(r.LagEvents)
	}
	if lag, isKnown := d.MirrorLag(); isKnown {
		return fmt.Sprint(lag)
	}
	return "unknown"
}

func (d *statusDocument) trendHeading() string {
	if d.previous == nil {
		return ""
	}
	return "\tTREND"
}

// trend returns a cell that says how fast a row has advanced since --watch last refreshed, and
// when it will have caught up.
func (d *statusDocument) trend(r progressRow) string {
	if d.previous == nil {
		return ""
	}

	previous := r
	previousRows := d.previous.rows()
	if i := slices.IndexFunc(previousRows, func(b progressRow) bool { return b.name == r.name }); i >= 0 {
		previous = previousRows[i]
	}

	// The cursor also passes events that fail, so subtract those that were parked meanwhile.
	advanced := (r.position + r.FinishedOrParkedAhead) - (previous.position + previous.FinishedOrParkedAhead)
	newlyParked := (r.Parked + r.Dead) - (previous.Parked + previous.Dead)
	finished := advanced - newlyParked
	return "\t" + trendText(d.At.Sub(d.previous.At).Seconds(), finished, r.Due, previous.Due)
}

// trendText formats the throughput of an interval, and whether the lag is shrinking or growing.
func trendText(seconds float64, finished, lag, previousLag int64) string {
	text := formatRate(max(0, float64(finished)/seconds)) + "/s"
	if lag == 0 {
		return text
	}

	switch catchUpRate := float64(previousLag-lag) / seconds; {
	case catchUpRate > 0:
		text += ", caught up in " + formatSeconds(float64(lag)/catchUpRate)
	case catchUpRate < 0:
		text += ", falls behind"
	}
	return text
}

// oldestText formats the age of the first event after a cursor, or returns "-" if there is
// none.
func oldestText(lagEvents int64, lagSeconds float64) string {
	if lagEvents == 0 {
		return "-"
	}
	return formatSeconds(lagSeconds)
}
