package capture

import (
	"slices"
	"strings"

	"outlog/internal/base/pages"
)

// rangeClause is the WHERE and ORDER BY of a query that reads one range of rows. The range follows
// the table's own order, so SQLite does not have to sort.
type rangeClause struct {
	sql       string
	args      []any
	openEnded bool // There is no upper bound, so the caller must stop at the end of the span.
}

// spanClauses returns the clauses that select the rows of a span. The caller runs them in order.
func (s *tableSchema) spanClauses(span pages.Span) []rangeClause {
	if s.order.Descending != nil {
		return s.clausesAfter(span.After.Key)
	}
	row, bound := `(`+strings.Join(s.orderColumns, ", ")+`)`, `(`+strings.Join(s.orderParams, ", ")+`)`
	var conditions []string
	if span.After.Key != nil {
		conditions = append(conditions, row+` > `+bound)
	}
	if span.Through.Key != nil {
		conditions = append(conditions, row+` <= `+bound)
	}

	if conditions == nil {
		return []rangeClause{{sql: s.orderBy}}
	}
	return []rangeClause{{
		sql:  ` WHERE ` + strings.Join(conditions, " AND ") + s.orderBy,
		args: slices.Concat(span.After.Key, span.Through.Key),
	}}
}

// clausesAfter selects the rows after a key that has a descending column. A row value compares all
// columns in one direction, so each needs its own range: for (a, b DESC), first a = ? AND b < ?,
// and then a > ?.
func (s *tableSchema) clausesAfter(key []any) (list []rangeClause) {
	if key == nil {
		return []rangeClause{{sql: s.orderBy, openEnded: true}}
	}
	equal := ` WHERE `
	prepend := func(condition string, args []any) {
		list = slices.Insert(list, 0, rangeClause{sql: equal + condition + s.orderBy, args: args, openEnded: true})
	}
	for i, column := range s.orderColumns {
		beyond := ` > `
		if s.order.Descending[i] {
			beyond = ` < `
			if s.mayRepeatPositions { // NULL comes last, and no comparison finds it
				prepend(column+` IS `+s.orderParams[i], append(slices.Clone(key[:i]), nil))
			}
		}
		prepend(column+beyond+s.orderParams[i], key[:i+1])
		equal += column + ` = ` + s.orderParams[i] + ` AND `
	}
	return list
}
