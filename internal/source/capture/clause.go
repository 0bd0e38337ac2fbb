package capture

import (
	"slices"
	"strings"

	"outlog/internal/base/pages"
)

// clause is the end of a query that reads one range of the table's order, without sorting.
type clause struct {
	text      string
	args      []any
	openEnded bool // its rows may continue beyond the span
}

// spanClauses returns the clauses that select the rows of a span, one after the other.
func (s *shape) spanClauses(span pages.Span) []clause {
	if s.order.Descending != nil {
		return s.clausesAfter(span.After.Key)
	}
	row, bound := `(`+strings.Join(s.ordered, ", ")+`)`, `(`+strings.Join(s.marks, ", ")+`)`
	var conditions []string
	if span.After.Key != nil {
		conditions = append(conditions, row+` > `+bound)
	}
	if span.Through.Key != nil {
		conditions = append(conditions, row+` <= `+bound)
	}
	if conditions == nil {
		return []clause{{text: s.orderBy}}
	}
	return []clause{{text: ` WHERE ` + strings.Join(conditions, " AND ") + s.orderBy, args: slices.Concat(span.After.Key, span.Through.Key)}}
}

// clausesAfter selects the rows after a key that has a descending column. A row value compares all
// columns in one direction, so each needs its own range: for (a, b DESC), first a = ? AND b < ?,
// and then a > ?.
func (s *shape) clausesAfter(key []any) (list []clause) {
	if key == nil {
		return []clause{{text: s.orderBy, openEnded: true}}
	}
	equal := ` WHERE `
	prepend := func(condition string, args []any) {
		list = slices.Insert(list, 0, clause{text: equal + condition + s.orderBy, args: args, openEnded: true})
	}
	for i, column := range s.ordered {
		beyond := ` > `
		if s.order.Descending[i] {
			beyond = ` < `
			if s.sharesPositions { // NULL comes last, and no comparison finds it
				prepend(column+` IS `+s.marks[i], append(slices.Clone(key[:i]), nil))
			}
		}
		prepend(column+beyond+s.marks[i], key[:i+1])
		equal += column + ` = ` + s.marks[i] + ` AND `
	}
	return list
}
