package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// Aggregate is an aggregate that an action is for. As a filter, nil passes everything.
type Aggregate struct {
	outbox.Aggregate
	positions []int64  // of its events, sorted
	ids       []string // in the same order
}

func (a *Aggregate) hasEvent(position int64) bool { return a == nil || inSorted(a.positions, position) }

func (a *Aggregate) hasRow(h intake.Held) bool {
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
	namesRow := slices.ContainsFunc(rows, func(h intake.Held) bool { return strings.EqualFold(h.EventID, text) })
	if err != nil {
		return nil, err
	}
	if namesRow {
		return nil, nil
	}
	candidates, err := aggregates(ctx, db.Reader(), text)
	if err != nil {
		return nil, err
	}
	var found *Aggregate
	for _, candidate := range candidates {
		records, err := outbox.AggregateFrom(ctx, db.Reader(), candidate)
		if err != nil {
			return nil, err
		}
		a := &Aggregate{Aggregate: candidate}
		for _, r := range records {
			a.positions = append(a.positions, r.Position)
			a.ids = append(a.ids, r.EventID)
		}
		if len(records) == 0 && !slices.ContainsFunc(rows, a.hasRow) {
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
