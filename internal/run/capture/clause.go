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
	if hasDescendingColumn := s.order.Descending != nil; hasDescendingColumn {
		// These clauses have no upper bound, so the caller must stop at span.Through.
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

	if s.isInRowidOrder {
		for i := range conditions {
			conditions[i] = pages.SeekBound(conditions[i])
		}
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
//
// key must not contain NULL.
func (s *tableSchema) clausesAfter(key []any) (clauses []rangeClause) {
	if key == nil {
		return []rangeClause{{sql: s.orderBy, openEnded: true}}
	}

	// The rows that differ from key only in the last column come first.
	for i := range slices.Backward(s.orderColumns) {
		if !s.order.Descending[i] {
			clauses = append(clauses, s.clauseWithPrefix(key[:i], ">", key[i]))
			continue
		}

		clauses = append(clauses, s.clauseWithPrefix(key[:i], "<", key[i]))
		if s.hasNullableOrder { // NULL sorts last in a descending column, but < does not match it.
			clauses = append(clauses, s.clauseWithPrefix(key[:i], "IS", nil))
		}
	}
	return clauses
}

// clauseWithPrefix returns a clause such as "a = ? AND b < ?". The first sort columns must equal
// the values in prefix. The next sort column is compared with value.
func (s *tableSchema) clauseWithPrefix(prefix []any, operator string, value any) rangeClause {
	where := ` WHERE `
	for i := range prefix {
		where += s.orderColumns[i] + ` = ` + s.orderParams[i] + ` AND `
	}

	next := len(prefix)
	where += s.orderColumns[next] + ` ` + operator + ` ` + s.orderParams[next]
	return rangeClause{sql: where + s.orderBy, args: append(slices.Clone(prefix), value), openEnded: true}
}
