package deploy

import (
	"context"
	"database/sql"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Outstanding returns the effects of earlier releases that await a person, apart from those of Waiting.
func Outstanding(ctx context.Context, q store.Querier) (effects []Effect, err error) {
	counts, err := parked.CountHeld(ctx, q)
	if err != nil {
		return nil, err
	}
	for _, c := range counts {
		effects = append(effects, Effect{Kind: kindOf(c.Hold.Cause), Consumer: c.Consumer, Type: c.Type, Events: c.Events, hold: c.Hold})
	}

	kept, err := countKept(ctx, q)
	if err != nil {
		return nil, err
	}
	return append(effects, kept...), nil
}

// countKept counts the events that each missing consumer had not finished when it left.
func countKept(ctx context.Context, q store.Querier) (effects []Effect, err error) {
	const selectMissing = `
		SELECT consumer, max(through_position) FROM outlog_routes GROUP BY consumer HAVING count(ended) = count(*)`

	type departure struct {
		consumer string
		head     int64
	}
	scanDeparture := func(rows *sql.Rows, d *departure) error { return rows.Scan(&d.consumer, &d.head) }
	departures, err := store.All(ctx, q, scanDeparture, selectMissing)
	if err != nil {
		return nil, err
	}

	for _, d := range departures {
		count, err := consumerstate.CountWaiting(ctx, q, d.consumer, d.head)
		if err != nil {
			return nil, err
		}
		if count > 0 {
			effects = append(effects, Effect{Kind: Kept, Consumer: d.consumer, Events: count})
		}
	}
	return effects, nil
}

// Waiting returns an effect for each consumer that waits under rule 4. Other is "" if that consumer has its route
// again or was removed, so that the wait can end.
func Waiting(ctx context.Context, q store.Querier) (effects []Effect, err error) {
	anyWaits, err := consumerstate.AnyWaits(ctx, q)
	if err != nil {
		return nil, err
	}
	if !anyWaits {
		return nil, nil
	}
	accounts, err := readAccounts(ctx, q)
	if err != nil {
		return nil, err
	}

	for _, a := range accounts {
		if !a.IsWaiting || a.isMissing() {
			continue
		}

		effect := Effect{Kind: Waits, Consumer: a.Name}
		for _, other := range accounts {
			// A missing consumer is the more likely former name.
			isBetter := effect.Other == "" || other.isMissing()
			if isBetter && a.waitsFor(other) && other.hasLostAny(a.routes) {
				effect.Other = other.Name
			}
		}
		effects = append(effects, effect)
	}
	return effects, nil
}
