package health

import (
	"context"
	"fmt"

	"outlog/internal/base/human"
	"outlog/internal/engine/timers"
	"outlog/internal/maintenance/health/rules"
	"outlog/store"
)

// TimerReporter reports the delayed events that are overdue or set aside.
func TimerReporter(q store.Querier, loop *timers.Loop) Reporter {
	return func(ctx context.Context, report *Report) error {
		lag, err := loop.Lag(ctx)
		if err != nil {
			return err
		}
		if lag > rules.CheckInterval {
			report.Add(overdueTimersReason(loop.Failure()))
		}

		setAside, err := SetAsideTimerReasons(ctx, q)
		report.Add(setAside...)
		return err
	}
}

func overdueTimersReason(failure string) Reason {
	const detail = "delayed events are due, but have not entered the log"

	if failure != "" {
		return TimersOverdue.Reason(TimerStage, detail+": "+failure, "`outlog verify` checks the log")
	}
	return TimersOverdue.Reason(TimerStage, detail+", because very many are due together, or earlier rows are still being imported",
		"they follow by themselves; `outlog deliveries --state delayed` lists them")
}

// SetAsideTimerReasons has one reason for the delayed events of all tenants whose names new tenants have taken.
func SetAsideTimerReasons(ctx context.Context, q store.Querier) ([]Reason, error) {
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
