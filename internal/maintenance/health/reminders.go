package health

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// AddLeftReminders reports the reminders of removed targets and types. It replaces the notes about set-aside
// events that other targets have, so call it after the node's own reporters.
func (r *Report) AddLeftReminders(ctx context.Context, q store.Querier, counts []consumerstate.LeftReminders) error {
	for _, left := range counts {
		component := ConsumerComponent(left.Target)
		if left.Backlog.Unsent > 0 {
			r.Add(LeftBacklogReason(left.Target, left.Backlog))
		}
		if left.Stranded > 0 && left.IsRemoved { // The reminders of a removed type are reported as dead events.
			r.Add(StrandedReason(left))
		}
		if left.Stranded+left.Backlog.Unsent > 0 {
			continue
		}

		r.reasons = slices.DeleteFunc(r.reasons, func(reason Reason) bool {
			return TypeUnrouted.Is(reason) && reason.Component == component
		})
		r.Add(coveredReason(left))

		hasDeadLetters, err := consumerstate.HasDeadLetters(ctx, q, left.Target)
		if err != nil {
			return err
		}
		if !hasDeadLetters {
			r.withOnlySpareCopies = append(r.withOnlySpareCopies, left.Target)
		}
	}
	return nil
}

// AddLeftReminders is Report.AddLeftReminders for a caller of Evaluate, which must pass it the result.
func AddLeftReminders(ctx context.Context, q store.Querier, facts *Facts, counts []consumerstate.LeftReminders) ([]Reason, error) {
	err := facts.gathered.AddLeftReminders(ctx, q, counts)
	return facts.gathered.reasons, err
}

// MarkRemindersUncounted reports that the counts of AddLeftReminders predate a change of the targets. The
// incidents that depend on them stay as they are.
func (r *Report) MarkRemindersUncounted() { r.remindersUncounted = true }

// applyLeftReminders returns c without its dead events, if other targets have all of them.
func (c *ConsumerFacts) applyLeftReminders(report, gathered *Report) *ConsumerFacts {
	hasSetAside := c.OldestFailure != nil && c.OldestFailure.IsUnrouted
	if gathered.remindersUncounted && (c.Live == nil || hasSetAside) {
		report.MarkUnchecked(ConsumerComponent(c.Name))
	}
	if !slices.Contains(gathered.withOnlySpareCopies, c.Name) {
		return c
	}

	withoutCopies := *c
	withoutCopies.Dead = 0
	return &withoutCopies
}

// StrandedReason describes the reminders of a removed target that no other target has taken over.
func StrandedReason(left consumerstate.LeftReminders) Reason {
	detail := fmt.Sprintf("%s is no longer configured, and has %s of type %s that no other target has taken over",
		human.Printable(left.Target), countDelayed(left.Stranded), joinNames(left.StrandedTypes))
	advice := fmt.Sprintf("to send them, configure %[1]s again, or add a target with `formerly: %[1]s`; "+
		"to discard them, or if another target sends them anyway, run `outlog targets remove %[2]s`, "+
		"and give `from: now` to any later target that must not get those that are not due yet",
		human.Printable(left.Target), human.ShellQuote(left.Target))
	if left.Covered > 0 {
		advice += fmt.Sprintf("; if it returns, it also repeats the %s that %s took over",
			countDelayed(left.Covered), joinNames(left.CoveredBy))
	}
	return RemindersStranded.Reason(ConsumerComponent(left.Target), detail, advice)
}

// LeftBacklogReason describes the events that a target had not sent when it was replaced.
func LeftBacklogReason(target string, backlog consumerstate.LeftBacklog) Reason {
	name, successors := human.Printable(target), joinNames(backlog.Successors)
	detail := fmt.Sprintf("%s was replaced with %s, which %s will not send",
		name, human.Count(backlog.Unsent, "event still unsent", "events still unsent"), successors)
	advice := fmt.Sprintf("to send them, configure %s again, unpaused, until it has caught up, which also repeats the events of %s "+
		"since the change; to discard them, run `outlog targets remove %s`", name, successors, human.ShellQuote(target))
	return BacklogStranded.Reason(ConsumerComponent(target), detail, advice)
}

func coveredReason(left consumerstate.LeftReminders) Reason {
	if left.AwaitsGain {
		detail := fmt.Sprintf("%s keeps %s, which a new target or type has yet to gain",
			human.Printable(left.Target), countDelayed(left.Covered))
		const advice = "keep them until outlog has started with this configuration"
		return RemindersCovered.Reason(ConsumerComponent(left.Target), detail, advice)
	}

	detail := fmt.Sprintf("%s keeps %s for a rollback; %s",
		human.Printable(left.Target), countDelayed(left.Covered), OthersHaveThem(left.CoveredBy))

	if left.IsRemoved {
		advice := fmt.Sprintf("once you will not go back, run `outlog targets remove %s`; "+
			"besides these copies, that gives up its dead letters and any events that only it takes", human.ShellQuote(left.Target))
		return RemindersCovered.Reason(ConsumerComponent(left.Target), detail, advice)
	}

	var commands []string
	for _, eventType := range left.CoveredTypes {
		commands = append(commands, parked.DiscardDelayedCommand(left.Target, eventType))
	}
	advice := "once you will not go back, delete these copies with " + strings.Join(commands, " and ")
	return RemindersCovered.Reason(ConsumerComponent(left.Target), detail, advice)
}

// OthersHaveThem says which targets took over the reminders that another one has left.
func OthersHaveThem(targets []string) string { return joinNames(targets) + " took them over" }

func countDelayed(n int64) string { return human.Count(n, "delayed event", "delayed events") }

func joinNames(names []string) string { return human.Printable(strings.Join(names, " and ")) }
