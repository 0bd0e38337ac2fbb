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

// batchReceiver is a receiver of batches that keeps a ledger of what it has accepted.
type batchReceiver struct {
	mu       sync.Mutex
	status   func(batch []batchEvent) int
	accepted map[string][]int // numbers, by aggregate
	sizes    []int            // of all requests, in events
	largest  int              // request, in bytes
	url      string
}

type batchEvent struct {
	Aggregate string       `json:"aggregate_id"`
	Payload   batchPayload `json:"payload"`
}

type batchPayload struct {
	N    int    `json:"n"`
	Kind string `json:"kind"`
	Text string `json:"text"`
}

func newBatchReceiver(t *testing.T, status func([]batchEvent) int) *batchReceiver {
	receiver := &batchReceiver{status: status, accepted: map[string][]int{}}
	server := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var batch []batchEvent
		assert.NoError(t, json.Unmarshal(body, &batch))
		assert.Regexp(t, `^batch_[0-9a-f]{32}$`, r.Header.Get("Webhook-Id"))
		receiver.mu.Lock()
		defer receiver.mu.Unlock()
		receiver.sizes, receiver.largest = append(receiver.sizes, len(batch)), max(receiver.largest, len(body))
		code := receiver.status(batch)
		for _, e := range batch {
			if code == http.StatusOK {
				receiver.accepted[e.Aggregate] = append(receiver.accepted[e.Aggregate], e.Payload.N)
			}
		}
		out.WriteHeader(code)
	}))
	t.Cleanup(server.Close)
	receiver.url = server.URL
	return receiver
}

// startWithBacklog starts a target for the receiver, and calls emit while it is paused.
func (receiver *batchReceiver) startWithBacklog(t *testing.T, spec Spec, emit func(*setFixture)) *setFixture {
	spec.Name, spec.To = "wms", &webhook.Webhook{URL: receiver.url}
	f := start(t, spec)
	f.awaitQuery("1", `SELECT count(*) FROM outlog_consumers`)
	_, err := admin.Pause(t.Context(), f.node.Store(), "wms", "")
	require.NoError(t, err)
	emit(f)
	_, err = admin.Resume(t.Context(), f.node.Store(), "wms", "")
	require.NoError(t, err)
	return f
}

// TestBatchesAreFilled: the backlog of one aggregate and that of many need few requests, which keep
// to both limits.
func TestBatchesAreFilled(t *testing.T) {
	for name, tc := range map[string]struct{ events, aggregates, bytes, requests int }{
		"one aggregate": {200, 1, 0, 8}, "many aggregates": {200, 200, 0, 30}, "large events": {12, 2, 300 << 10, 8},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			receiver := newBatchReceiver(t, func([]batchEvent) int { return http.StatusOK })
			f := receiver.startWithBacklog(t, Spec{Schedule: dispatch.Schedule{Batch: 50, Concurrency: 1}}, func(f *setFixture) {
				for n := range tc.events {
					f.emit(fmt.Sprint(n%tc.aggregates), batchPayload{N: n, Text: strings.Repeat("x", tc.bytes)})
				}
			})
			f.awaitDelivered()
			f.awaitQuery(fmt.Sprint(tc.events), `SELECT count(*) FROM outlog_responses WHERE status = 200`)
			receiver.mu.Lock()
			defer receiver.mu.Unlock()
			require.LessOrEqual(t, len(receiver.sizes), tc.requests)
			require.LessOrEqual(t, slices.Max(receiver.sizes), 50)
			require.Less(t, receiver.largest, maxBatchBytes+100)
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
			receiver := newBatchReceiver(t, func(batch []batchEvent) int {
				if requests++; requests == 3 {
					return http.StatusBadGateway
				}
				if slices.ContainsFunc(batch, func(e batchEvent) bool { return e.Payload.Kind == "bad" }) {
					return refusal
				}
				return http.StatusOK
			})
			want, blocked, dead, waiting := map[string][]int{}, map[string]bool{}, 0, 0
			spec := Spec{When: `.payload.kind != "unwanted"`,
				Schedule: dispatch.Schedule{Batch: 16, Concurrency: 2, MaxAttempts: 2, BackoffMax: time.Millisecond, SkipDead: skip}}
			f := receiver.startWithBacklog(t, spec, func(f *setFixture) {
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
					f.emit(order, batchPayload{N: n, Kind: kind})
				}
			})
			f.awaitQuery(fmt.Sprint(dead, waiting, 120-dead-waiting), `SELECT count(*) FILTER (WHERE state = 'dead') || ' ' || count(*) FILTER (WHERE state = 'blocked')
				|| ' ' || (SELECT count(*) FROM outlog_inbox) FROM outlog_parked`)
			f.awaitQuery("0", `SELECT count(*) FROM outlog_attempts JOIN outbox USING (position)
				WHERE outcome = 'failed' AND status <> 502 AND CAST(outbox.payload AS TEXT) NOT LIKE '%"bad"%'`)
			receiver.mu.Lock()
			defer receiver.mu.Unlock()
			require.Equal(t, want, receiver.accepted)
			require.Greater(t, slices.Max(receiver.sizes), 1)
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
	receiver := newBatchReceiver(t, func([]batchEvent) int { return http.StatusOK })
	f := receiver.startWithBacklog(t, Spec{BatchBody: ".[] | [.]", Schedule: dispatch.Schedule{Batch: 8}}, func(f *setFixture) {
		for n := range 8 {
			f.emit("a", batchPayload{N: n})
		}
	})
	f.awaitDelivered()
	require.Equal(t, 1, f.logged.With("batch_body failed for a batch"))
}
