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

// spanClauses returns the WHERE and ORDER BY clauses that select a span, which is a range of rows
// in the table's own order. One clause such as "(a, b) > (?, ?) AND (a, b) <= (?, ?)" is enough,
// unless that order has a descending column. A nil key means that the span is open at that end.
func (s *tableSchema) spanClauses(span pages.Span) []rangeClause {
	if s.order.Descending != nil {
		return s.clausesAfter(span.After.Key)
	}

	row := `(` + strings.Join(s.orderColumns, ", ") + `)`
	bound := `(` + strings.Join(s.orderParams, ", ") + `)`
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

// clausesAfter returns the clauses that select all rows after a key, or all rows if key is nil, in
// an order that has a descending column. "(a, b) > (?, ?)" cannot mix directions, so each column
// needs its own query. For the order (a, b DESC), the result is "a = ? AND b < ?", and then "a > ?".
func (s *tableSchema) clausesAfter(key []any) (clauses []rangeClause) {
	if key == nil {
		return []rangeClause{{sql: s.orderBy, openEnded: true}}
	}

	// The last column's range comes first in the result, so each new clause goes to the front.
	prefix := ` WHERE ` // It gains an equality for each column that the loop has passed.
	prepend := func(condition string, args []any) {
		clause := rangeClause{sql: prefix + condition + s.orderBy, args: args, openEnded: true}
		clauses = slices.Insert(clauses, 0, clause)
	}

	for i, column := range s.orderColumns {
		operator := ` > `
		if s.order.Descending[i] {
			operator = ` < `

			// NULL sorts last in a descending column, but < does not match it. So add an IS NULL query.
			if s.hasNullableOrder {
				prepend(column+` IS `+s.orderParams[i], append(slices.Clone(key[:i]), nil))
			}
		}
		prepend(column+operator+s.orderParams[i], key[:i+1])
		prefix += column + ` = ` + s.orderParams[i] + ` AND `
	}
	return clauses
}
