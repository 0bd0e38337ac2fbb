package orders

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

const sampleOrderJSON = `{"customer_id":"ada","lines":[{"sku":"pen","qty":2,"unit_price_cents":150}]}`

func TestPlaceCancelShow(t *testing.T) {
	f := newFixture(t)
	server := f.startServer()

	const orderJSON = `{"lines": [{"qty":2, "sku":"pen","unit_price_cents":150}, ` +
		`{"sku":"ink \u00e9","qty":1,"unit_price_cents":0}], "customer_id":"ada"}`
	response := send(t, "POST", server.URL+"/orders", orderJSON, "Content-Type", "application/json; charset=utf-8")
	require.Equal(t, http.StatusCreated, response.status, response.body)
	placed := decode[Receipt](t, response)
	const ulidLength = 26
	require.Len(t, placed.OrderID, ulidLength)
	orderURL := server.URL + "/orders/" + placed.OrderID

	t.Run("shows the order", func(t *testing.T) {
		response := send(t, "GET", orderURL, "")

		require.Equal(t, http.StatusOK, response.status)
		view := decode[View](t, response)
		require.Equal(t, []Line{
			{SKU: "pen", Qty: 2, UnitPriceCents: 150},
			{SKU: "ink é", Qty: 1, UnitPriceCents: 0},
		}, view.Lines)
		require.Equal(t, int64(300), view.TotalCents)
		require.Equal(t, "created", view.Status)
		require.Equal(t, "ada", view.CustomerID)
		require.Len(t, view.Events, 1)

		require.Equal(t, placed.EventID, view.Events[0].ID)
		require.Equal(t, placed.Position, view.Events[0].Position)
		require.Equal(t, "OrderCreated", view.Events[0].Type)
		require.Equal(t, int64(1), view.Events[0].Version)
		require.Equal(t, view.CreatedAt, view.Events[0].CreatedAt)
		require.Empty(t, view.Events[0].Consumers)
	})

	t.Run("the event has the whole order", func(t *testing.T) {
		e, err := f.Log.Get(t.Context(), placed.EventID)
		require.NoError(t, err)

		want := fmt.Sprintf(`{"order_id":%q,"customer_id":"ada","total_cents":300,"lines":[
			{"sku":"pen","qty":2,"unit_price_cents":150},
			{"sku":"ink é","qty":1,"unit_price_cents":0}]}`, placed.OrderID)
		require.JSONEq(t, want, string(e.Payload))
	})

	t.Run("cancels the order once", func(t *testing.T) {
		response := send(t, "POST", orderURL+"/cancel", "{}")

		require.Equal(t, http.StatusOK, response.status, response.body)
		cancelled := decode[Receipt](t, response)
		e, err := f.Log.Get(t.Context(), cancelled.EventID)
		require.NoError(t, err)
		require.Equal(t, cancelled.Position, e.Position)
		require.Equal(t, TypeOrderCancelled, e.Type)
		require.Equal(t, int64(2), e.AggregateVersion)
		require.Equal(t, placed.OrderID, e.AggregateID)
		require.JSONEq(t, fmt.Sprintf(`{"order_id":%q,"customer_id":"ada"}`, placed.OrderID), string(e.Payload))

		requireProblem(t, send(t, "POST", orderURL+"/cancel", ""), http.StatusConflict, "id")
		require.Equal(t, "cancelled", decode[View](t, send(t, "GET", orderURL, "")).Status)
	})

	t.Run("unknown orders", func(t *testing.T) {
		for _, id := range []string{"nope", "01ARZ3NDEKTSV4RRFFQ69G5FAV", strings.Repeat("x", 3000), "%00%ff"} {
			requireProblem(t, send(t, "GET", server.URL+"/orders/"+id, ""), http.StatusNotFound, "id")
			requireProblem(t, send(t, "POST", server.URL+"/orders/"+id+"/cancel", ""), http.StatusNotFound, "id")
		}
	})

	t.Run("unknown routes", func(t *testing.T) {
		require.Equal(t, http.StatusMethodNotAllowed, send(t, "GET", server.URL+"/orders", "").status)
		require.Equal(t, http.StatusNotFound, send(t, "GET", server.URL+"/order", "").status)
	})
}

// TestShowConsumers has one event in each state a consumer can have it in.
func TestShowConsumers(t *testing.T) {
	f := newFixture(t)
	placed := f.place(sampleOrder)
	f.consume(Inventory, 1, placed.EventID)
	f.consume(Notifications, 1)
	f.cancel(placed.OrderID)
	f.consume(Inventory, 1, placed.EventID)
	f.exec(`INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at)
		VALUES ('early', 1, 0, '["OrderCreated"]', 1, 1), ('late', 1, 1, '["OrderCreated","OrderCancelled"]', 1, 1)`)

	view, err := f.Show(t.Context(), placed.OrderID)
	require.NoError(t, err)

	appliedAt := timeFromMicros(2000000) // as applyOrPark stores them
	next := timeFromMicros(1000000)
	require.Equal(t, []consumer.Outcome{
		{Name: "early", State: "applied"}, // its inbox row is gone
		{
			Name:   Inventory,
			State:  "parked",
			Parked: &consumer.Parked{State: "retrying", Attempts: 3, LastError: "shelf on fire", NextAttemptAt: &next},
		},
		{Name: "late", State: "passed_over"},
		{Name: Notifications, State: "applied", AppliedAt: &appliedAt},
	}, view.Events[0].Consumers)
	require.Equal(t, []consumer.Outcome{
		{Name: "early", State: "passed_over"},
		{
			Name:   Inventory,
			State:  "parked",
			Parked: &consumer.Parked{State: "blocked", Attempts: 3, LastError: "shelf on fire"},
		},
		{Name: "late", State: "pending"},
		{Name: Notifications, State: "pending"},
	}, view.Events[1].Consumers)
}

// TestRefused sends everything that is not an order: the response names the
// field, and nothing is written.
func TestRefused(t *testing.T) {
	t.Parallel()
	orderWithLines := func(s string) string { return `{"customer_id":"ada","lines":[` + s + `]}` }
	const validLine = `{"sku":"pen","qty":1,"unit_price_cents":1}`
	long := strings.Repeat("x", MaxNameBytes+1)
	f := newFixture(t)
	server := f.startServer()

	for _, tc := range []struct {
		name, body string
		wantStatus int
		wantField  string
		header     []string
	}{
		{name: "empty", body: ``, wantStatus: 400, wantField: "body", header: []string{"Content-Type", "application/json"}},
		{name: "not JSON", body: `{"customer_id":`, wantStatus: 400, wantField: "body"},
		{name: "not an object", body: `[]`, wantStatus: 400, wantField: "body"},
		{name: "null", body: `null`, wantStatus: 400, wantField: "body"},
		{name: "trailing data", body: sampleOrderJSON + `{}`, wantStatus: 400, wantField: "body"},
		{
			name:       "invalid UTF-8",
			body:       strings.Replace(sampleOrderJSON, "ada", "a\xffa", 1),
			wantStatus: 400,
			wantField:  "body",
		},
		{
			name:       "lone surrogate",
			body:       strings.Replace(sampleOrderJSON, "ada", `\ud800`, 1),
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{name: "unknown field", body: `{"customer_id":"ada","coupon":1,"lines":[]}`, wantStatus: 400, wantField: "coupon"},
		{
			name:       "other case",
			body:       strings.Replace(sampleOrderJSON, "customer_id", "Customer_ID", 1),
			wantStatus: 400,
			wantField:  "Customer_ID",
		},
		{
			name:       "twice",
			body:       `{"customer_id":"ada","customer_id":"bob","lines":[` + validLine + `]}`,
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{name: "no customer", body: `{"lines":[` + validLine + `]}`, wantStatus: 400, wantField: "customer_id"},
		{
			name:       "empty customer",
			body:       `{"customer_id":"","lines":[` + validLine + `]}`,
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{
			name:       "blank customer",
			body:       `{"customer_id":" \t","lines":[` + validLine + `]}`,
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{
			name:       "null customer",
			body:       `{"customer_id":null,"lines":[` + validLine + `]}`,
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{
			name:       "customer is a number",
			body:       `{"customer_id":7,"lines":[` + validLine + `]}`,
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{
			name:       "long customer",
			body:       `{"customer_id":"` + long + `","lines":[` + validLine + `]}`,
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{
			name:       "control character",
			body:       `{"customer_id":"a\u0000b","lines":[` + validLine + `]}`,
			wantStatus: 400,
			wantField:  "customer_id",
		},
		{name: "no lines", body: `{"customer_id":"ada"}`, wantStatus: 400, wantField: "lines"},
		{name: "empty lines", body: orderWithLines(``), wantStatus: 400, wantField: "lines"},
		{name: "null lines", body: `{"customer_id":"ada","lines":null}`, wantStatus: 400, wantField: "lines"},
		{name: "lines is an object", body: `{"customer_id":"ada","lines":{}}`, wantStatus: 400, wantField: "lines"},
		{name: "line is a number", body: orderWithLines(validLine + `,7`), wantStatus: 400, wantField: "lines[1]"},
		{
			name:       "unknown field in a line",
			body:       orderWithLines(`{"sku":"pen","qty":1,"unit_price_cents":1,"colour":"red"}`),
			wantStatus: 400,
			wantField:  "lines[0].colour",
		},
		{
			name:       "field twice in a line",
			body:       orderWithLines(`{"sku":"pen","qty":1,"qty":1,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name:       "no SKU",
			body:       orderWithLines(`{"qty":1,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].sku",
		},
		{
			name:       "empty SKU",
			body:       orderWithLines(validLine + `,{"sku":"","qty":1,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[1].sku",
		},
		{
			name:       "long SKU",
			body:       orderWithLines(`{"sku":"` + long + `","qty":1,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].sku",
		},
		{
			name:       "no quantity",
			body:       orderWithLines(`{"sku":"pen","unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name:       "quantity 0",
			body:       orderWithLines(`{"sku":"pen","qty":0,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name:       "negative quantity",
			body:       orderWithLines(`{"sku":"pen","qty":-1,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name:       "half a pen",
			body:       orderWithLines(`{"sku":"pen","qty":1.5,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name:       "quantity in quotes",
			body:       orderWithLines(`{"sku":"pen","qty":"1","unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name:       "quantity over 64 bits",
			body:       orderWithLines(`{"sku":"pen","qty":9223372036854775808,"unit_price_cents":1}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name: "quantities whose sum would overflow",
			body: orderWithLines(`{"sku":"pen","qty":9223372036854775807,"unit_price_cents":0},` +
				`{"sku":"pen","qty":1,"unit_price_cents":0}`),
			wantStatus: 400,
			wantField:  "lines[0].qty",
		},
		{
			name:       "no price",
			body:       orderWithLines(`{"sku":"pen","qty":1}`),
			wantStatus: 400,
			wantField:  "lines[0].unit_price_cents",
		},
		{
			name:       "negative price",
			body:       orderWithLines(`{"sku":"pen","qty":1,"unit_price_cents":-1}`),
			wantStatus: 400,
			wantField:  "lines[0].unit_price_cents",
		},
		{
			name:       "line that overflows",
			body:       orderWithLines(`{"sku":"pen","qty":2,"unit_price_cents":4611686018427387904}`),
			wantStatus: 400,
			wantField:  "lines[0].unit_price_cents",
		},
		{
			name:       "total that overflows",
			body:       orderWithLines(`{"sku":"pen","qty":1,"unit_price_cents":9223372036854775807},` + validLine),
			wantStatus: 400,
			wantField:  "lines[1].unit_price_cents",
		},
		{
			name: "event too large",
			body: orderWithLines(strings.Repeat(`{"sku":"`+long[1:]+`","qty":1,"unit_price_cents":1},`,
				5000) + validLine),
			wantStatus: 413,
			wantField:  "lines",
		},
		{name: "body too large", body: sampleOrderJSON + strings.Repeat(" ", 1<<20), wantStatus: 413, wantField: "body"},
		{
			name:       "form",
			body:       sampleOrderJSON,
			wantStatus: 415,
			wantField:  "Content-Type",
			header:     []string{"Content-Type", "application/x-www-form-urlencoded"},
		},
		{
			name:       "plain text",
			body:       sampleOrderJSON,
			wantStatus: 415,
			wantField:  "Content-Type",
			header:     []string{"Content-Type", "text/plain"},
		},
		{
			name:       "no content type",
			body:       sampleOrderJSON,
			wantStatus: 415,
			wantField:  "Content-Type",
			header:     []string{"Content-Type", ""},
		},
		{
			name:       "other charset",
			body:       sampleOrderJSON,
			wantStatus: 415,
			wantField:  "Content-Type",
			header:     []string{"Content-Type", "application/json; charset=latin1"},
		},
		{
			name:       "long key",
			body:       sampleOrderJSON,
			wantStatus: 400,
			wantField:  "Idempotency-Key",
			header:     []string{"Idempotency-Key", strings.Repeat("k", MaxKeyBytes+1)},
		},
		{
			name:       "key not ASCII",
			body:       sampleOrderJSON,
			wantStatus: 400,
			wantField:  "Idempotency-Key",
			header:     []string{"Idempotency-Key", "clé"},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			requireProblem(t, send(t, "POST", server.URL+"/orders", tc.body, tc.header...), tc.wantStatus, tc.wantField)
		})
	}

	for _, table := range []string{"orders", "order_lines", "outbox", "idempotency_keys"} {
		require.Zero(t, f.queryInt(`SELECT count(*) FROM `+table), table)
	}

	placed := f.place(sampleOrder)
	for _, tc := range []struct {
		name, body string
		wantStatus int
		wantField  string
		header     []string
	}{
		{name: "unknown field", body: `{"why":"late"}`, wantStatus: 400, wantField: "why"},
		{name: "not an object", body: `[]`, wantStatus: 400, wantField: "body"},
		{name: "trailing data", body: `{}{}`, wantStatus: 400, wantField: "body"},
		{name: "body too large", body: strings.Repeat(" ", 1<<20+1), wantStatus: 413, wantField: "body"},
		{
			name:       "plain text",
			body:       `{}`,
			wantStatus: 415,
			wantField:  "Content-Type",
			header:     []string{"Content-Type", "text/plain"},
		},
	} {
		t.Run("cancel: "+tc.name, func(t *testing.T) {
			requireProblem(t, send(t, "POST", server.URL+"/orders/"+placed.OrderID+"/cancel", tc.body, tc.header...),
				tc.wantStatus, tc.wantField)
		})
	}
	require.Equal(t, int64(1), f.queryInt(`SELECT version FROM orders`))
}

// TestLimits places what is just allowed.
func TestLimits(t *testing.T) {
	f := newFixture(t)
	const inkLines = 9000
	big := Order{
		CustomerID: strings.Repeat("x", MaxNameBytes),
		Lines:      []Line{{SKU: "pen", Qty: MaxQty, UnitPriceCents: math.MaxInt64 / MaxQty}},
	}
	for range inkLines {
		big.Lines = append(big.Lines, Line{SKU: "ink", Qty: MaxQty, UnitPriceCents: 0})
	}

	f.place(big)
	require.Equal(t, int64(inkLines+1), f.queryInt(`SELECT count(*) FROM order_lines`))

	f.consume(Inventory, 1)
	require.Equal(t, int64(inkLines*MaxQty), f.queryInt(`SELECT reserved FROM inventory WHERE sku = 'ink'`))
}

func TestIdempotencyKey(t *testing.T) {
	f := newFixture(t)
	server := f.startServer()
	post := func(body, key string) httpResponse {
		return send(t, "POST", server.URL+"/orders", body, keyHeader, key)
	}

	// Concurrent requests with one key place one order.
	responses := make([]httpResponse, 16)
	var wg sync.WaitGroup
	for i := range responses {
		wg.Go(func() { responses[i] = post(sampleOrderJSON, "k1") })
	}
	wg.Wait()
	require.Equal(t, http.StatusCreated, responses[0].status)
	for _, response := range responses {
		require.Equal(t, responses[0].status, response.status)
		require.Equal(t, responses[0].body, response.body)
	}
	require.Equal(t, int64(1), f.queryInt(`SELECT count(*) FROM orders`))

	// The key belongs to that order.
	spaced := strings.ReplaceAll(sampleOrderJSON, ",", " ,\n")
	require.Equal(t, responses[0].body, post(spaced, "k1").body, "the same order, written differently")
	require.Equal(t, responses[0].body, post(sampleOrderJSON, `"k1"`).body, "the field is a string in quotes")
	requireProblem(t, post(sampleOrderJSON, `"k1`), http.StatusBadRequest, keyHeader)
	requireProblem(t, post(strings.Replace(sampleOrderJSON, "ada", "bob", 1), "k1"), http.StatusUnprocessableEntity,
		keyHeader)
	requireProblem(t, post(`{}`, "k1"), http.StatusBadRequest, "customer_id")
	require.NotEqual(t, responses[0].body, post(sampleOrderJSON, "k2").body)

	// Cancellations use the same keys.
	cancelURL := server.URL + "/orders/" + decode[Receipt](t, responses[0]).OrderID + "/cancel"
	requireProblem(t, send(t, "POST", cancelURL, "", keyHeader, "k1"), http.StatusUnprocessableEntity, keyHeader)
	first := send(t, "POST", cancelURL, "", keyHeader, "k3")
	require.Equal(t, http.StatusOK, first.status)
	require.Equal(t, first.body, send(t, "POST", cancelURL, "{}", keyHeader, "k3").body)
	requireProblem(t, send(t, "POST", cancelURL, "", keyHeader, "k4"), http.StatusConflict, "id")
	require.Equal(t, int64(3), f.queryInt(`SELECT count(*) FROM idempotency_keys`),
		"a refused request does not use its key up")

	const quotedKey = `"a\"b\\c"`
	original := post(sampleOrderJSON, quotedKey)
	f.exec(`UPDATE idempotency_keys SET key = ? WHERE key = 'a"b\c'`, quotedKey)
	require.Equal(t, original.body, post(sampleOrderJSON, quotedKey).body, "early versions stored the quotes")
}

// failingOutlog is an Outlog whose transactions fail when their work is done.
type failingOutlog struct {
	storeOnlyOutlog
	err error
}

func (f failingOutlog) Update(ctx context.Context, fn func(*store.Tx) error) error {
	return f.storeOnlyOutlog.Update(ctx, func(tx *store.Tx) error { return cmp.Or(fn(tx), f.err) })
}

// TestUnavailable makes the database fail. The response says whether to retry,
// nothing is written, and the same request succeeds afterwards.
func TestUnavailable(t *testing.T) {
	f := newFixture(t)
	placed := f.place(sampleOrder)
	healthyService := f.Service
	post := func(t *testing.T, path, body string) httpResponse {
		return send(t, "POST", f.startServer().URL+path, body, keyHeader, "k1"+body)
	}
	paths := map[string]string{"/orders": sampleOrderJSON, "/orders/" + placed.OrderID + "/cancel": "{}"}

	for _, tc := range []struct {
		name       string
		err        error
		wantStatus int
	}{
		{name: "unavailable", err: fmt.Errorf("commit: %w", store.ErrUnavailable), wantStatus: 503},
		{name: "closed", err: store.ErrClosed, wantStatus: 503},
		{name: "timed out", err: context.DeadlineExceeded, wantStatus: 503},
		{name: "version conflict", err: outbox.ErrVersionConflict, wantStatus: 500},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f.Service = New(failingOutlog{storeOnlyOutlog: f.storeOnlyOutlog, err: tc.err}, nil)

			for path, body := range paths {
				response := post(t, path, body)
				requireProblem(t, response, tc.wantStatus, "")
				require.Equal(t, tc.wantStatus == http.StatusServiceUnavailable, response.header.Get("Retry-After") != "")
				require.NotContains(t, response.body, tc.err.Error())
			}
		})
	}
	require.Equal(t, int64(1), f.queryInt(`SELECT count(*) FROM outbox`))

	f.Service = healthyService
	for path, body := range paths {
		require.Less(t, post(t, path, body).status, http.StatusMultipleChoices)
	}
}
