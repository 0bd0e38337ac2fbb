package deliver

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

// warehouse is a receiver of batches that keeps a ledger of what it has accepted.
type warehouse struct {
	mu       sync.Mutex
	status   func(batch []ware) int
	accepted map[string][]int // numbers, by aggregate
	sizes    []int            // of all requests, in events
	largest  int              // request, in bytes
	url      string
}

type ware struct {
	Aggregate string `json:"aggregate_id"`
	Payload   load   `json:"payload"`
}

type load struct {
	N    int    `json:"n"`
	Kind string `json:"kind"`
	Text string `json:"text"`
}

func newWarehouse(t *testing.T, status func([]ware) int) *warehouse {
	w := &warehouse{status: status, accepted: map[string][]int{}}
	server := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var batch []ware
		assert.NoError(t, json.Unmarshal(body, &batch))
		assert.Regexp(t, `^batch_[0-9a-f]{32}$`, r.Header.Get("Webhook-Id"))
		w.mu.Lock()
		defer w.mu.Unlock()
		w.sizes, w.largest = append(w.sizes, len(batch)), max(w.largest, len(body))
		code := w.status(batch)
		for _, e := range batch {
			if code == http.StatusOK {
				w.accepted[e.Aggregate] = append(w.accepted[e.Aggregate], e.Payload.N)
			}
		}
		out.WriteHeader(code)
	}))
	t.Cleanup(server.Close)
	w.url = server.URL
	return w
}

// backlog starts a target for w, and calls emit while it is paused.
func (w *warehouse) backlog(t *testing.T, spec Spec, emit func(*running)) *running {
	spec.Name, spec.To = "wms", &webhook.Webhook{URL: w.url}
	r := start(t, spec)
	r.await("1", `SELECT count(*) FROM outlog_consumers`)
	_, err := admin.Pause(t.Context(), r.node.Store(), "wms", "")
	require.NoError(t, err)
	emit(r)
	_, err = admin.Resume(t.Context(), r.node.Store(), "wms", "")
	require.NoError(t, err)
	return r
}

// TestBatchesAreFilled: the backlog of one aggregate and that of many need few requests, which keep
// to both limits.
func TestBatchesAreFilled(t *testing.T) {
	for name, tc := range map[string]struct{ events, aggregates, bytes, requests int }{
		"one aggregate": {200, 1, 0, 8}, "many aggregates": {200, 200, 0, 30}, "large events": {12, 2, 300 << 10, 8},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWarehouse(t, func([]ware) int { return http.StatusOK })
			r := w.backlog(t, Spec{Schedule: dispatch.Schedule{Batch: 50, Concurrency: 1}}, func(r *running) {
				for n := range tc.events {
					r.emit(fmt.Sprint(n%tc.aggregates), load{N: n, Text: strings.Repeat("x", tc.bytes)})
				}
			})
			r.finished()
			r.await(fmt.Sprint(tc.events), `SELECT count(*) FROM outlog_responses WHERE status = 200`)
			w.mu.Lock()
			defer w.mu.Unlock()
			require.LessOrEqual(t, len(w.sizes), tc.requests)
			require.LessOrEqual(t, slices.Max(w.sizes), 50)
			require.Less(t, w.largest, maxBatchBytes+100)
		})
	}
}

// TestRandomBatches: the receiver refuses each batch that has a bad event, and is sometimes
// unavailable. It must get every other event once and in order, unless when rejects it or it waits
// for a dead one, and only bad events may be blamed for a refusal.
func TestRandomBatches(t *testing.T) {
	seed := testkit.Seed(t)
	for _, refusal := range []int{400, 413, 422, 500} {
		t.Run(fmt.Sprint(refusal), func(t *testing.T) {
			t.Parallel()
			random, skip, requests := rand.New(rand.NewPCG(seed, uint64(refusal))), refusal < 420, 0
			w := newWarehouse(t, func(batch []ware) int {
				if requests++; requests == 3 {
					return http.StatusBadGateway
				}
				if slices.ContainsFunc(batch, func(e ware) bool { return e.Payload.Kind == "bad" }) {
					return refusal
				}
				return http.StatusOK
			})
			want, blocked, dead, waiting := map[string][]int{}, map[string]bool{}, 0, 0
			spec := Spec{When: `.payload.kind != "unwanted"`,
				Schedule: dispatch.Schedule{Batch: 16, Concurrency: 2, MaxAttempts: 2, BackoffMax: time.Millisecond, SkipDead: skip}}
			r := w.backlog(t, spec, func(r *running) {
				for n := range 120 {
					order, kind := fmt.Sprint(random.IntN(6)), ""
					switch dice := random.IntN(25); {
					case blocked[order]:
						waiting++
					case dice == 0:
						kind, blocked[order] = "bad", !skip
						dead++
					case dice < 5:
						kind = "unwanted"
					default:
						want[order] = append(want[order], n)
					}
					r.emit(order, load{N: n, Kind: kind})
				}
			})
			r.await(fmt.Sprint(dead, waiting, 120-dead-waiting), `SELECT count(*) FILTER (WHERE state = 'dead') || ' ' || count(*) FILTER (WHERE state = 'blocked')
				|| ' ' || (SELECT count(*) FROM outlog_inbox) FROM outlog_parked`)
			r.await("0", `SELECT count(*) FROM outlog_attempts JOIN outbox USING (position)
				WHERE outcome = 'failed' AND status <> 502 AND CAST(outbox.payload AS TEXT) NOT LIKE '%"bad"%'`)
			w.mu.Lock()
			defer w.mu.Unlock()
			require.Equal(t, want, w.accepted)
			require.Greater(t, slices.Max(w.sizes), 1)
		})
	}
}

// TestTestEventIsABatch: a receiver of batches gets an array from a test too, also of text.
func TestTestEventIsABatch(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	e, err := NewTestEvent(DefaultTestEventType, nil)
	require.NoError(t, err)
	r, err := SendOnce(t.Context(), Spec{Name: "wms", To: &webhook.Webhook{URL: server.URL}, Body: `"an \(.type)"`,
		Schedule: dispatch.Schedule{Batch: 10}}, t.TempDir(), e)
	require.NoError(t, err)
	require.Equal(t, dispatch.Delivered, r.Verdict)
	require.Equal(t, `["an OutlogTest"]`, string(r.RequestBody))
}

func TestFailureThatHalvingHidesIsLogged(t *testing.T) {
	w := newWarehouse(t, func([]ware) int { return http.StatusOK })
	r := w.backlog(t, Spec{BatchBody: ".[] | [.]", Schedule: dispatch.Schedule{Batch: 8}}, func(r *running) {
		for n := range 8 {
			r.emit("a", load{N: n})
		}
	})
	r.finished()
	require.Equal(t, 1, r.logged.With("batch_body failed for a batch"))
}
