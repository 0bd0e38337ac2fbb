package node

import (
	"context"
	"slices"
	"sync"

	"outlog/internal/engine/timers"
	"outlog/internal/health"
	"outlog/outbox"
)

// A reminder may wait for a year, and the release that cannot read it would show that only then. So health reads the
// reminders that a consumer finds at its start, and a rehearsal reads its unfinished events too.

// timersPerHealthCheck limits how many timers one health check reads for a consumer.
const timersPerHealthCheck = 10_000

// unreadableSet groups the events that one consumer cannot read. Its zero value is empty.
type unreadableSet []*unreadableGroup

type unreadableGroup struct {
	health.Unreadable
	schemaVersion int
	timerIDs      []int64 // nil unless they are reminders
}

// try adds an event to its group if the consumer cannot read it. timerID is 0 for an event in the log.
func (s *unreadableSet) try(ctx context.Context, c *managedConsumer, event *outbox.Record, state health.UnreadableState, timerID int64) error {
	problem, isNewer, err := c.Engine().TryReading(ctx, event)
	if err != nil {
		return err
	}
	if problem == "" {
		return nil
	}

	i := slices.IndexFunc(*s, func(g *unreadableGroup) bool {
		return g.Type == event.Type && g.schemaVersion == event.SchemaVersion && g.State == state
	})
	if i < 0 {
		i = len(*s)
		first := health.Unreadable{Consumer: c.Name(), Type: event.Type, State: state, FirstID: event.EventID, Problem: problem, IsNewer: isNewer}
		*s = append(*s, &unreadableGroup{Unreadable: first, schemaVersion: event.SchemaVersion})
	}

	group := (*s)[i]
	group.Events++
	if timerID > 0 {
		group.timerIDs = append(group.timerIDs, timerID)
	}
	return nil
}

// reminderScan reads the timers that were pending when a consumer began, a page at a time.
type reminderScan struct {
	mu             sync.Mutex
	hasBegun       bool
	after, through int64 // the ids that are left
	found          unreadableSet
}

// advanceScan reads the consumer's next page of timers, and reports whether none are left. The caller holds the scan's mutex.
func (n *Node) advanceScan(ctx context.Context, c *managedConsumer) (isDone bool, err error) {
	scan := &c.reminders
	if !scan.hasBegun {
		if scan.after, scan.through, err = timers.PendingRange(ctx, n.reader); err != nil {
			return false, err
		}
		scan.hasBegun = true
	}
	if scan.after >= scan.through {
		return true, nil
	}

	scan.after, err = c.Engine().ScanTimers(ctx, scan.after, scan.through, timersPerHealthCheck, func(id int64, event *outbox.Record) error {
		return scan.found.try(ctx, c, event, health.UnreadableReminder, id)
	})
	return scan.after >= scan.through, err
}

// reportUnreadableReminders is a health.Reporter.
func (n *Node) reportUnreadableReminders(ctx context.Context, report *health.Report) error {
	for _, c := range n.listConsumers() {
		if c.info.IsTarget {
			continue
		}

		reasons, err := n.unreadableReminderReasons(ctx, c)
		if err != nil {
			return err
		}
		report.Add(reasons...)
	}
	return nil
}

func (n *Node) unreadableReminderReasons(ctx context.Context, c *managedConsumer) (reasons []Reason, err error) {
	c.reminders.mu.Lock()
	defer c.reminders.mu.Unlock()

	if _, err := n.advanceScan(ctx, c); err != nil {
		return nil, err
	}
	for _, group := range c.reminders.found {
		pending := group.Unreadable
		if pending.Events, pending.FirstID, err = timers.CountPendingAmong(ctx, n.reader, group.timerIDs); err != nil {
			return nil, err
		}
		if pending.Events > 0 {
			reasons = append(reasons, pending.Reason())
		}
	}
	return reasons, nil
}

// findUnreadable returns all unfinished events and pending reminders that a consumer cannot read. The consumer must be stored.
func (n *Node) findUnreadable(ctx context.Context, c *managedConsumer) (found []health.Unreadable, err error) {
	if c.info.IsTarget {
		return nil, nil
	}

	var inLog unreadableSet
	err = c.Engine().ScanUnfinished(ctx, func(event *outbox.Record, isDead bool) error {
		if isDead {
			return inLog.try(ctx, c, event, health.UnreadableDead, 0 /* timerID */)
		}
		return inLog.try(ctx, c, event, health.UnreadableWaiting, 0 /* timerID */)
	})
	if err != nil {
		return nil, err
	}

	c.reminders.mu.Lock()
	defer c.reminders.mu.Unlock()
	for isDone := false; !isDone; {
		if isDone, err = n.advanceScan(ctx, c); err != nil {
			return nil, err
		}
	}

	for _, group := range slices.Concat(inLog, c.reminders.found) {
		found = append(found, group.Unreadable)
	}
	return found, nil
}
