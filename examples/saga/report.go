package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
)

// report prints how the sagas ended, and the events of two of them. It returns an error if a check
// fails or a saga is unfinished.
func (s Saga) report(ctx context.Context, out io.Writer) error {
	if err := s.printOutcomes(ctx, out); err != nil {
		return err
	}

	if err := s.printExamples(ctx, out); err != nil {
		return err
	}

	fmt.Fprintln(out)
	return s.verifyAllEnded(ctx, out)
}

// printExamples prints the events of the first shipped order, and of the longest cancelled saga.
func (s Saga) printExamples(ctx context.Context, out io.Writer) error {
	examples := []struct{ title, where, orderBy string }{
		{"One that went through", `state = 'shipped'`, `id`},
		{"One that did not", `state = 'cancelled'`, `a.version DESC, id`},
	}

	for _, example := range examples {
		var orderID string
		err := s.Store().Reader().QueryRowContext(ctx, `
			SELECT id
			FROM orders
			JOIN outlog_aggregates a ON a.aggregate_type = 'order' AND a.aggregate_id = id
			WHERE `+example.where+`
			ORDER BY `+example.orderBy+`
			LIMIT 1`).Scan(&orderID)
		if errors.Is(err, sql.ErrNoRows) {
			continue
		}
		if err != nil {
			return fmt.Errorf("%s: %w", example.title, err)
		}

		fmt.Fprintf(out, "\n%s:\n", example.title)
		if err := s.printEventChain(ctx, out, orderID); err != nil {
			return err
		}
	}
	return nil
}

// verifyAllEnded runs all checks, and verifies that every order is shipped or cancelled.
func (s Saga) verifyAllEnded(ctx context.Context, out io.Writer) error {
	results, err := s.Store().Verify(ctx)
	if err != nil {
		return err
	}
	for _, r := range results {
		if !r.OK {
			return fmt.Errorf("%s: %s", r.Name, r.Detail)
		}
	}

	openOrders, err := s.countOpenOrders(ctx)
	if err != nil {
		return err
	}
	if openOrders > 0 {
		return fmt.Errorf("%d orders are neither shipped nor cancelled", openOrders)
	}

	fmt.Fprintf(out, "Every saga has ended, and %d checks agree.\n", len(results))
	return nil
}

// countOpenOrders counts the orders whose saga has not ended.
func (s Saga) countOpenOrders(ctx context.Context) (n int, err error) {
	err = s.Store().Reader().QueryRowContext(ctx, `SELECT count(*) FROM orders WHERE state = 'open'`).Scan(&n)
	return n, err
}

// printOutcomes prints the number of orders for each final state and reason.
func (s Saga) printOutcomes(ctx context.Context, out io.Writer) error {
	rows, err := s.Store().Reader().QueryContext(ctx, `
		SELECT o.state, coalesce(e.payload ->> 'reason', ''), count(*)
		FROM orders o
		JOIN outlog_aggregates a ON a.aggregate_type = 'order' AND a.aggregate_id = o.id
		JOIN outbox e ON e.position = a.last_position
		GROUP BY 1, 2
		ORDER BY 1 DESC, 3 DESC`)
	if err != nil {
		return err
	}
	defer rows.Close()

	for rows.Next() {
		var state, reason string
		var n int
		if err := rows.Scan(&state, &reason, &n); err != nil {
			return err
		}
		if reason != "" {
			state += ": " + reason
		}
		fmt.Fprintf(out, "%4d %s\n", n, state)
	}
	return rows.Err()
}

// printEventChain prints the events of an order's saga. It finds them by their correlation_id,
// which is the id of the saga's first event.
func (s Saga) printEventChain(ctx context.Context, out io.Writer, orderID string) error {
	rows, err := s.Store().Reader().QueryContext(ctx, `
		SELECT e.type, e.event_id, coalesce(e.headers ->> 'causation_id', ''), coalesce(e.payload ->> 'reason', '')
		FROM outbox e
		JOIN outbox first ON first.aggregate_type = 'order' AND first.aggregate_id = ? AND first.aggregate_version = 1
		WHERE e.event_id = first.event_id OR e.headers ->> 'correlation_id' = first.event_id
		ORDER BY e.position`, orderID)
	if err != nil {
		return err
	}
	defer rows.Close()

	for rows.Next() {
		var eventType, event, cause, reason string
		if err := rows.Scan(&eventType, &event, &cause, &reason); err != nil {
			return err
		}

		line := fmt.Sprintf("  %-15s  %s", eventType, event)
		if cause != "" {
			line += "  caused by " + cause
		}
		if reason != "" {
			line += "  " + reason
		}
		fmt.Fprintln(out, line)
	}
	return rows.Err()
}
