package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"outlog/examples/orders"
	"outlog/internal/base/retry"
	"outlog/internal/base/web"
)

// order is an order that a client places, together with the ids from the response.
type order struct {
	body         orders.Order
	key          string // the Idempotency-Key header
	shouldCancel bool   // The client cancels the order once it is accepted.
	id           string // empty until the order is accepted
	eventID      string // the id of the OrderCreated event
}

// newOrder returns a random order that only depends on seed and i.
func newOrder(seed uint64, i int) order {
	random := rand.New(rand.NewPCG(seed, uint64(i)))
	o := order{key: fmt.Sprintf("demo-%d-%d", seed, i), shouldCancel: random.IntN(10) == 0}
	o.body.CustomerID = fmt.Sprintf("customer-%d", random.IntN(500))
	for range 1 + random.IntN(3) {
		o.body.Lines = append(o.body.Lines, orders.Line{
			SKU:            fmt.Sprintf("SKU-%02d", random.IntN(40)),
			Qty:            1 + random.Int64N(5),
			UnitPriceCents: 100 + random.Int64N(9900),
		})
	}
	return o
}

// Order returns the body of the i-th order of a seed.
func Order(seed uint64, i int) orders.Order { return newOrder(seed, i).body }

// client sends HTTP requests to a serve process that may restart.
type client struct {
	server *Server
	http   *http.Client
}

// clientCount is the number of clients that send requests concurrently.
const clientCount = 16

func newClient(server *Server) *client {
	transport := &http.Transport{MaxIdleConnsPerHost: clientCount}
	return &client{server: server, http: &http.Client{Timeout: 10 * time.Second, Transport: transport}}
}

// runConcurrently runs fn in n goroutines. It cancels all of them if one fails, or if the server
// exits unexpectedly.
func (c *client) runConcurrently(ctx context.Context, n int, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	go func() {
		select {
		case err := <-c.server.crashed:
			cancel(err)
		case <-ctx.Done():
		}
	}()

	var wg sync.WaitGroup
	for range n {
		wg.Go(func() {
			if err := fn(ctx); err != nil {
				cancel(err)
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

// response is the successful response to a request.
type response struct {
	orders.Receipt
	generation int // the process.generation that responded
}

// rejectedError is an unexpected response that a retry would not change.
type rejectedError struct {
	status int
	detail string
}

func (e *rejectedError) Error() string { return fmt.Sprintf("answered %d: %s", e.status, e.detail) }

// place sends an order until the server responds. The idempotency key ensures that the order is
// placed only once.
func (c *client) place(ctx context.Context, o *order) (response, error) {
	return c.send(ctx, "/orders", o.key, o.body, http.StatusCreated)
}

// cancelOrder cancels an accepted order.
func (c *client) cancelOrder(ctx context.Context, o *order) (response, error) {
	return c.send(ctx, "/orders/"+o.id+"/cancel", o.key+"-cancel", struct{}{}, http.StatusOK)
}

// retryDelay is the pause before a failed request is repeated.
const retryDelay = 10 * time.Millisecond

// send posts document as JSON. After a network or server error it retries with the same key.
//
// Errors: *rejectedError if the status is not wantStatus, or ctx's error.
func (c *client) send(ctx context.Context, path, key string, document any, wantStatus int) (response, error) {
	body, err := json.Marshal(document)
	if err != nil {
		return response{}, err
	}

	for {
		process, err := c.server.awaitUp(ctx)
		if err != nil {
			return response{}, err
		}

		status, respBody, err := c.post(ctx, process.baseURL+path, key, body)
		hasFinalResponse := err == nil && status < http.StatusInternalServerError
		if hasFinalResponse {
			return parseResponse(status, wantStatus, respBody, process.generation)
		}

		if !retry.Sleep(ctx, retryDelay) {
			return response{}, ctx.Err()
		}
	}
}

// parseResponse decodes the receipt in a response, or returns a *rejectedError for an unexpected
// status. generation says which start of the server responded.
func parseResponse(status, wantStatus int, body []byte, generation int) (response, error) {
	if status != wantStatus {
		return response{}, &rejectedError{status: status, detail: web.ProblemDetail(body)}
	}

	resp := response{generation: generation}
	if err := json.Unmarshal(body, &resp.Receipt); err != nil {
		return resp, fmt.Errorf("decode the response %q: %w", body, err)
	}
	return resp, nil
}

func (c *client) post(ctx context.Context, url, key string, body []byte) (int, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Idempotency-Key", key)

	resp, err := c.http.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()

	respBody, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	return resp.StatusCode, respBody, err
}
