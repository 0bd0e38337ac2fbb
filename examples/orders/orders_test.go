package orders

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

// storeOnlyOutlog is an Outlog without a node: only the store and its log.
type storeOnlyOutlog struct {
	*store.DB
	Log *outbox.Log
}

func (d storeOnlyOutlog) Store() *store.DB { return d.DB }

// WaitApplied waits until ctx ends, because there are no consumers.
func (d storeOnlyOutlog) WaitApplied(ctx context.Context, _ string, _ int64) error {
	<-ctx.Done()
	return ctx.Err()
}

func (d storeOnlyOutlog) Append(ctx context.Context, tx outbox.Execer, events ...outbox.Event) ([]outbox.Appended, error) {
	return d.Log.Append(ctx, tx, events...)
}

// serviceFixture is a service on a database of its own.
type serviceFixture struct {
	t testing.TB
	storeOnlyOutlog
	*Service
}

// newFixture returns a service whose database is verified when the test ends.
func newFixture(t testing.TB) *serviceFixture {
	f := newUnverifiedFixture(t)
	t.Cleanup(func() { require.Empty(t, f.failedChecks()) })
	return f
}

// newUnverifiedFixture is newFixture for tests that damage the database.
func newUnverifiedFixture(t testing.TB) *serviceFixture {
	db, err := store.Open(t.Context(), store.Options{
		Path:        filepath.Join(t.TempDir(), "outlog.db"),
		Synchronous: "NORMAL",
		Migrations:  []store.Migrations{Migrations()},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	db.Register(Checks()...)
	f := &serviceFixture{t: t, storeOnlyOutlog: storeOnlyOutlog{db, log}}
	f.Service = New(f.storeOnlyOutlog, nil)
	return f
}

// failedChecks returns the details of the failed checks, by name.
func (f *serviceFixture) failedChecks() map[string]string {
	results, err := f.Verify(context.Background())
	require.NoError(f.t, err)
	failed := map[string]string{}
	for _, res := range results {
		if !res.OK {
			failed[res.Name] = res.Detail
		}
	}
	return failed
}

func (f *serviceFixture) place(order Order) Receipt {
	receipt, err := f.Place(f.t.Context(), "", order)
	require.NoError(f.t, err)
	return receipt
}

func (f *serviceFixture) cancel(orderID string) Receipt {
	receipt, err := f.Cancel(f.t.Context(), "", orderID)
	require.NoError(f.t, err)
	return receipt
}

// exec runs statements that bypass the service's rules.
func (f *serviceFixture) exec(query string, args ...any) {
	f.t.Helper()
	require.NoError(f.t, f.Update(context.Background(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(context.Background(), query, args...)
		return err
	}))
}

// queryInt reads one number.
func (f *serviceFixture) queryInt(query string, args ...any) (n int64) {
	f.t.Helper()
	require.NoError(f.t, f.Reader().QueryRowContext(context.Background(), query, args...).Scan(&n))
	return n
}

type recordHandler = func(context.Context, *store.Tx, outbox.Record) error

// handlers repeats the consumers' routes, by consumer and event type.
var handlers = map[string]map[string]recordHandler{
	Inventory:     {TypeOrderCreated: decoded(reserveStock), TypeOrderCancelled: decoded(releaseStock)},
	Notifications: {TypeOrderCreated: decoded(notifyCreated), TypeOrderCancelled: decoded(notifyCancelled)},
}

func decoded[T any](handle func(context.Context, *store.Tx, consumer.Event[T]) error) recordHandler {
	return func(ctx context.Context, tx *store.Tx, record outbox.Record) error {
		e := consumer.Event[T]{
			ID:               record.EventID,
			Position:         record.Position,
			AggregateType:    record.AggregateType,
			AggregateID:      record.AggregateID,
			AggregateVersion: record.AggregateVersion,
			Type:             record.Type,
			Attempt:          1,
		}
		if err := json.Unmarshal(record.Payload, &e.Data); err != nil {
			return err
		}
		return handle(ctx, tx, e)
	}
}

// allEvents is a limit for consume that is above the length of any test's log.
const allEvents = 100

// consume simulates a consumer that applies up to limit of the next events. Events in parked are
// parked, and so are the later ones of their aggregates.
func (f *serviceFixture) consume(name string, limit int, parked ...string) {
	f.t.Helper()
	ctx := context.Background()
	require.NoError(f.t, f.Update(ctx, func(tx *store.Tx) error {
		const insertConsumer = `
			INSERT OR IGNORE INTO outlog_consumers
			(name, position, start_position, types, created_at, updated_at)
			VALUES (?, 0, 0, '["OrderCancelled","OrderCreated"]', 1, 1)`
		_, err := tx.ExecContext(ctx, insertConsumer, name)
		if err != nil {
			return err
		}

		var cursor int64
		const selectCursor = `SELECT position FROM outlog_consumers WHERE name = ?`
		if err := tx.QueryRowContext(ctx, selectCursor, name).Scan(&cursor); err != nil {
			return err
		}
		events, err := f.Log.Read(ctx, cursor, outbox.Page{Rows: limit})
		if err != nil {
			return err
		}

		for _, e := range events {
			if err := applyOrPark(ctx, tx, name, e, parked); err != nil {
				return err
			}
			const moveCursor = `UPDATE outlog_consumers SET position = ? WHERE name = ?`
			if _, err := tx.ExecContext(ctx, moveCursor, e.Position, name); err != nil {
				return err
			}
		}
		return nil
	}))
}

func applyOrPark(ctx context.Context, tx *store.Tx, name string, e outbox.Record, parked []string) error {
	var blocked bool
	const query = `SELECT EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ? AND aggregate_id = ?)`
	err := tx.QueryRowContext(ctx, query, name, e.AggregateID).Scan(&blocked)
	if err != nil {
		return err
	}

	for _, id := range parked {
		if blocked || id == e.EventID {
			state := "retrying"
			if blocked {
				state = "blocked"
			}
			const park = `INSERT INTO outlog_parked
				(consumer, event_id, position, aggregate_type, aggregate_id, state, attempts, next_attempt_at, last_error, parked_at)
				VALUES (?, ?, ?, 'order', ?, ?, 3, 1000000, 'shelf on fire', 1)`
			_, err := tx.ExecContext(ctx, park, name, e.EventID, e.Position, e.AggregateID, state)
			return err
		}
	}

	if err := handlers[name][e.Type](ctx, tx, e); err != nil {
		return err
	}
	const insertInboxRow = `
		INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
		VALUES (?, ?, ?, 2000000)`
	_, err = tx.ExecContext(ctx, insertInboxRow, name, e.EventID, e.Position)
	return err
}

// startServer serves the service until the test ends.
func (f *serviceFixture) startServer() *httptest.Server {
	server := httptest.NewServer(routes(f.Service))
	f.t.Cleanup(server.Close)
	return server
}

// httpResponse is an HTTP response.
type httpResponse struct {
	status int
	header http.Header
	body   string
}

// send sends a request. header alternates between names and values, and an empty value removes the header.
func send(t testing.TB, method, url, body string, header ...string) httpResponse {
	t.Helper()
	req, err := http.NewRequestWithContext(context.Background(), method, url, bytes.NewBufferString(body))
	require.NoError(t, err)
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	for i := 0; i < len(header); i += 2 {
		if header[i+1] == "" {
			req.Header.Del(header[i])
		} else {
			req.Header.Set(header[i], header[i+1])
		}
	}

	res, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return httpResponse{status: res.StatusCode, header: res.Header, body: string(b)}
}

func decode[T any](t testing.TB, response httpResponse) (value T) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(response.body), &value), response.body)
	return value
}

// requireProblem checks a refusal against RFC 9457.
func requireProblem(t testing.TB, response httpResponse, status int, field string) {
	t.Helper()
	require.Equal(t, status, response.status, response.body)
	require.Equal(t, "application/problem+json", response.header.Get("Content-Type"))
	problem := decode[struct {
		Title, Detail, Field string
		Status               int
	}](t, response)
	require.Equal(t, status, problem.Status)
	require.NotEmpty(t, problem.Title)
	require.NotEmpty(t, problem.Detail)
	require.Equal(t, field, problem.Field, problem.Detail)
}

// sampleOrder is an order of two SKUs, one of them on two lines.
var sampleOrder = Order{
	CustomerID: "ada",
	Lines: []Line{
		{SKU: "pen", Qty: 2, UnitPriceCents: 150},
		{SKU: "ink", Qty: 1, UnitPriceCents: 999},
		{SKU: "pen", Qty: 3, UnitPriceCents: 140},
	},
}
