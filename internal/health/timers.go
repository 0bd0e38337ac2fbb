package health

import (
	"context"
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/timers"
	"outlog/internal/health/rules"
	"outlog/store"
)

// maxWaitBehindReminder is how long an undelayed event may have to wait for a reminder in the log before health warns.
const maxWaitBehindReminder = 24 * time.Hour

// TimerReporter reports the delayed events that are overdue, are set aside, or block other events.
func TimerReporter(db *store.Engine, loop *timers.Loop) Reporter {
	return func(ctx context.Context, report *Report) error {
		lag, err := loop.Lag(ctx)
		if err != nil {
			return err
		}
		if lag > rules.CheckInterval {
			report.Add(overdueTimersReason(loop.Failure()))
		}

		stored, err := StoredTimerReasons(ctx, db)
		report.Add(stored...)
		return err
	}
}

// StoredTimerReasons returns the reasons about delayed events that also hold while no node runs.
func StoredTimerReasons(ctx context.Context, db *store.Engine) ([]Reason, error) {
	setAside, err := setAsideTimerReasons(ctx, db.Reader())
	if err != nil {
		return nil, err
	}
	blocking, err := blockingReminderReasons(ctx, db.Reader(), db.Now().Add(maxWaitBehindReminder))
	return append(setAside, blocking...), err
}

// blockingReminderReasons has one reason if undelayed events wait behind a reminder that is due after a time.
func blockingReminderReasons(ctx context.Context, q store.Querier, dueAfter time.Time) ([]Reason, error) {
	consumers, err := consumerstate.Names(ctx, q)
	if err != nil {
		return nil, err
	}

	for _, name := range consumers {
		reminderID, found, err := delivery.FindBlockingReminder(ctx, q, name, dueAfter)
		if err != nil {
			return nil, err
		}
		if found {
			detail := human.Printable(name) + " has events that will wait for more than a day behind a reminder from before the upgrade"
			advice := fmt.Sprintf("`outlog retry %[1]s` sends one such reminder now, and `outlog discard %[1]s --reason TEXT` cancels it; "+
				"a reminder that the application writes again, with supersedes, blocks nothing", reminderID)
			return []Reason{HeldUpByReminder.Reason(TimerStage, detail, advice)}, nil
		}
	}
	return nil, nil
}

func overdueTimersReason(failure string) Reason {
	const detail = "delayed events are due, but have not entered the log"

	if failure != "" {
		return TimersOverdue.Reason(TimerStage, detail+": "+failure, "`outlog verify` checks the log")
	}
	return TimersOverdue.Reason(TimerStage, detail+", because very many are due together, or earlier rows are still being imported",
		"they follow by themselves; `outlog deliveries --state delayed` lists them")
}

// setAsideTimerReasons has one reason for the delayed events of all tenants whose names new tenants have taken.
func setAsideTimerReasons(ctx context.Context, q store.Querier) ([]Reason, error) {
	counts, err := timers.CountSetAside(ctx, q)
	if err != nil {
		return nil, err
	}
	if len(counts) == 0 {
		return nil, nil
	}

	first := counts[0]
	examples, err := timers.OfTenant(first.Tenant).OnlySetAside().Read(ctx, q, 1)
	if err != nil {
		return nil, err
	}
	if len(examples) == 0 { // An operator has just decided.
		return nil, nil
	}

	detail := fmt.Sprintf("a new tenant has taken the name %s, which has cancelled %s of the old tenant, such as %s",
		human.Printable(first.Tenant), human.Count(first.Timers, "delayed event", "delayed events"), examples[0].EventID)
	if len(counts) > 1 {
		detail += "; the same holds for " + human.Count(int64(len(counts)-1), "other tenant", "other tenants")
	}
	advice := fmt.Sprintf("if it is the same customer, let the application write them again, or send one now with `outlog retry ID`; "+
		"then give the rest up with `outlog discard --tenant %s --reason TEXT`", human.ShellQuote(first.Tenant))
	return []Reason{TimersSetAside.Reason(TimerStage, detail, advice)}, nil
}
