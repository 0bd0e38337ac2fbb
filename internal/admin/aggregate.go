package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// Aggregate is an aggregate that an action is for. As a filter, nil passes everything.
type Aggregate struct{ outbox.Aggregate }

func (a *Aggregate) hasRow(h intake.HeldRow) bool {
	return a == nil || (h.AggregateType == a.Type && h.AggregateID == a.ID)
}

// FindAggregate returns the aggregate that a text names by its id or as TYPE/ID. It returns nil if
// there is none, or if the text names an event. A text that fits several aggregates is an error.
func FindAggregate(ctx context.Context, db *store.DB, text string) (*Aggregate, error) {
	if text == "" {
		return nil, nil
	}
	ids, err := EventIDs(ctx, db, text)
	if err != nil {
		return nil, err
	}
	if len(ids) > 0 {
		return nil, nil
	}
	rows, err := InvalidRows(ctx, db)
	namesRow := slices.ContainsFunc(rows, func(h intake.HeldRow) bool { return strings.EqualFold(h.EventID, text) })
	if err != nil {
		return nil, err
	}
	if namesRow {
		return nil, nil
	}
	candidates, err := aggregates(ctx, private.Reader(db), text)
	if err != nil {
		return nil, err
	}
	var found *Aggregate
	for _, candidate := range candidates {
		inLog, err := hasEvents(ctx, private.Reader(db), candidate)
		if err != nil {
			return nil, err
		}
		a := &Aggregate{Aggregate: candidate}
		if !inLog && !slices.ContainsFunc(rows, a.hasRow) {
			continue
		}
		if found != nil {
			return nil, fmt.Errorf("%s matches several aggregates, such as %s and %s; give one as TYPE/ID",
				human.Printable(text), human.Printable(found.Type+"/"+found.ID), human.Printable(a.Type+"/"+a.ID))
		}
		found = a
	}
	return found, nil
}

// ResolveAggregate corrects the result of ParseAggregate if the type contains a slash. It returns
// the first reading of TYPE/ID that has events, or parsed if none has.
func ResolveAggregate(ctx context.Context, q store.Querier, parsed outbox.Aggregate) (outbox.Aggregate, error) {
	for _, candidate := range splitAtEachSlash(parsed.Type + "/" + parsed.ID) {
		inLog, err := hasEvents(ctx, q, candidate)
		if err != nil {
			return parsed, err
		}
		if inLog {
			return candidate, nil
		}
	}
	return parsed, nil
}

// splitAtEachSlash returns all readings of a text as TYPE/ID, because both parts may contain slashes.
func splitAtEachSlash(text string) (readings []outbox.Aggregate) {
	for i := 1; i < len(text)-1 && i <= outbox.MaxNameBytes; i++ {
		if text[i] == '/' {
			readings = append(readings, outbox.Aggregate{Type: text[:i], ID: text[i+1:]})
		}
	}
	return readings
}

func hasEvents(ctx context.Context, q store.Querier, a outbox.Aggregate) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `
		SELECT 1
		FROM outlog_aggregates a
		CROSS JOIN outbox ON position = a.last_position
		WHERE a.aggregate_type = ? AND a.aggregate_id = ?`, a.Type, a.ID), new(int))
}

// positions returns the positions of all its events, in log order.
func (a *Aggregate) positions(ctx context.Context, q store.Querier) (positions []int64, err error) {
	for event, err := range NewestFirst(ctx, q, a.Aggregate) {
		if err != nil {
			return nil, err
		}
		positions = append(positions, event.Position)
	}
	slices.Reverse(positions)
	return positions, nil
}

// delayedIDs returns the ids of its events whose time is still ahead, in log order. It does not
// read the history that all consumers and relays have finished.
func (a *Aggregate) delayedIDs(ctx context.Context, db *store.DB) (ids []string, err error) {
	finished, err := delivery.FinishedThrough(ctx, private.Reader(db), a.Aggregate)
	if err != nil {
		return nil, err
	}
	for event, err := range NewestFirst(ctx, private.Reader(db), a.Aggregate) {
		if err != nil {
			return nil, err
		}
		if event.Position <= finished {
			break
		}
		if event.Wait(db.Now()) > 0 {
			ids = append(ids, event.EventID)
		}
	}
	slices.Reverse(ids)
	return ids, nil
}
