package posted_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/ownheader"
	"outlog/internal/base/replicagate"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/run/intake"
	"outlog/internal/run/posted"
	"outlog/outbox"
	"outlog/store"
)

type postFixture struct {
	t   *testing.T
	mux *http.ServeMux
	log *outbox.Log

	gate *replicagate.Gate
}

func newPostFixture(t *testing.T) *postFixture {
	db, err := dbtemplate.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	r := &postFixture{t: t, mux: http.NewServeMux(), log: log, gate: db.Engine().Gate}
	posted.RegisterHandler(r.mux, db.Engine(), log.Engine(), slog.New(slog.DiscardHandler))
	return r
}

// post sends a body with headers, written "Name: value", and returns the answer.
func (r *postFixture) post(body string, headers ...string) (status int, answer posted.Response, text string) {
	request := httptest.NewRequest("POST", "/events", strings.NewReader(body))
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		request.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	r.mux.ServeHTTP(w, request)
	if w.Code == http.StatusOK {
		require.NoError(r.t, json.Unmarshal(w.Body.Bytes(), &answer))
	}
	return w.Code, answer, w.Body.String()
}

func (r *postFixture) events() []outbox.Record {
	list, err := r.log.Read(r.t.Context(), 0, outbox.Page{Rows: 100})
	require.NoError(r.t, err)
	return list
}

const (
	one   = "Content-Type: application/cloudevents+json"
	many  = "Content-Type: application/cloudevents-batch+json"
	event = `{"specversion":"1.0","id":"%s","source":"/shop/order","type":"OrderPlaced","subject":"42","time":"2026-01-02T03:04:05Z","traceparent":"00-1","data":%s}`
)

// TestEventIsStoredOncePerID: an event that is posted again, in any mode, is stored once.
func TestEventIsStoredOncePerID(t *testing.T) {
	r := newPostFixture(t)
	status, first, _ := r.post(fmt.Sprintf(event, "a", `{"sku": "tea"}`), one)
	require.Equal(t, http.StatusOK, status)
	require.Equal(t, []posted.Receipt{{EventID: first.Events[0].EventID, Position: 1}}, first.Events)

	_, again, _ := r.post("["+fmt.Sprintf(event, "b", `1`)+","+fmt.Sprintf(event, "a", `{"sku": "tea"}`)+","+fmt.Sprintf(event, "b", `1`)+"]", many)
	require.Equal(t, []bool{false, true, true}, []bool{again.Events[0].IsDuplicate, again.Events[1].IsDuplicate, again.Events[2].IsDuplicate})
	require.Equal(t, first.Events[0].EventID, again.Events[1].EventID)

	_, last, _ := r.post(`{}`, "ce-specversion: 1.0", "ce-id: a", "ce-source: /shop/order", "ce-type: OrderPlaced", "ce-subject: 42")
	require.True(t, last.Events[0].IsDuplicate)
	require.Len(t, r.events(), 2)
}

// TestAttributes: what a CloudEvent says is in the event.
func TestAttributes(t *testing.T) {
	r := newPostFixture(t)
	r.post(fmt.Sprintf(event, "a", `{"sku": "tea"}`), one)
	r.post("two lines\n", "Content-Type: text/plain", "ce-specversion: 1.0", "ce-id: b", "ce-source: https://shop.example/", "ce-type: T", "ce-subject: K%C3%B6ln", "ce-aggregatetype: city")
	r.post(`{"specversion":"1.0","id":"c","source":"urn:shop:order","type":"T","subject":"1","datacontenttype":"text/csv","data":"a,b"}`, one)
	r.post(`{"specversion":"1.0","id":"d","source":"order","type":"T","subject":"1","datacontenttype":"image/png","data_base64":"AAE="}`, one)
	r.post(`{"specversion":"1.0","id":"e","source":"order","type":"T","subject":"1"}`, one)
	list := r.events()
	require.Len(t, list, 5)
	require.Equal(t, outbox.Aggregate{Type: "order", ID: "42"}, list[0].Aggregate())
	require.Equal(t, `{"sku": "tea"}`, string(list[0].Payload), "as it was written")
	h, err := list[0].Headers()
	require.NoError(t, err)
	require.Equal(t, map[string]string{"ce-id": "a", "ce-source": "/shop/order", "traceparent": "00-1", outbox.OccurredAt: "2026-01-02T03:04:05Z"}, h)
	require.Equal(t, outbox.Aggregate{Type: "city", ID: "Köln"}, list[1].Aggregate())
	require.Equal(t, []string{"text/plain", "two lines\n"}, []string{list[1].ContentType, string(list[1].Payload)})
	require.Equal(t, "order", list[2].AggregateType)
	require.Equal(t, "a,b", string(list[2].Payload))
	require.Equal(t, []byte{0, 1}, list[3].Payload)
	require.Equal(t, "null", string(list[4].Payload))
}

func TestExtensionsDelayAndSupersede(t *testing.T) {
	r := newPostFixture(t)
	now := time.Now().UTC()
	tomorrow := now.Add(24 * time.Hour).Format(time.RFC3339)

	status, reminder, text := r.post(`{"specversion":"1.0","id":"a","source":"trial","type":"Ends","notbefore":"`+tomorrow+`"}`, one)

	require.Equal(t, http.StatusOK, status, text)
	require.Zero(t, reminder.Events[0].Position)
	require.Empty(t, r.events())

	r.post(`{}`, "ce-specversion: 1.0", "ce-id: b", "ce-source: trial", "ce-type: Paid", "ce-outlogsupersedes: "+now.Format(time.RFC3339Nano))

	headers, err := r.events()[0].Headers()
	require.NoError(t, err)
	require.Equal(t, now.Format(time.RFC3339Nano), headers[ownheader.Supersedes])
}

// TestEveryValidForm: what the specification allows is accepted, and bytes stay as they are.
func TestEveryValidForm(t *testing.T) {
	r := newPostFixture(t)
	for i, more := range []string{`"data":{}`, `"partitionkey":"k","data_base64":"AAH/"`, `"subject":"1","datacontenttype":"text/plain"`, `"time":"2016-12-31t23:59:60z"`} {
		status, _, text := r.post(fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/meter","type":"Read",%s}`, i, more), one)
		require.Equal(t, http.StatusOK, status, text)
	}
	status, _, text := r.post(" 42\n", `ce-specversion: "1.0"`, `ce-id: "q"`, "ce-source: /meter", `ce-type: "Read"`, `ce-subject: "a \"b\"%21"`)
	require.Equal(t, http.StatusOK, status, text)
	status, _, text = r.post("{}", "ce-specversion: 1.0", "ce-id: not encoded", "ce-source: /meter", "ce-type: Read", "ce-subject: 100%")
	require.Equal(t, http.StatusOK, status, text)
	var got [][]string
	for _, e := range r.events() {
		got = append(got, []string{e.AggregateID, e.Type, e.ContentType, string(e.Payload)})
	}
	require.Equal(t, [][]string{{"/meter", "Read", "application/json", "{}"}, {"k", "Read", "application/octet-stream", "\x00\x01\xff"}, {"1", "Read", "text/plain", ""},
		{"/meter", "Read", "application/json", "null"}, {`a "b"!`, "Read", "application/octet-stream", " 42\n"}, {"100%", "Read", "application/json", "{}"}}, got)
}

// TestRefused: a request that is not right stores nothing, and is told why.
func TestInvalidRequestsAreRefused(t *testing.T) {
	r := newPostFixture(t)
	for name, c := range map[string]struct {
		body, contentType, says string
		status                  int
	}{
		"one of a batch is wrong": {"[" + fmt.Sprintf(event, "a", "1") + `,{"specversion":"1.0","id":"b","source":"s"}]`, many, "event 2 of 2: type is missing", 400},
		"a form":                  {"a=b", "Content-Type: application/x-www-form-urlencoded", "ce-specversion", 415},
		"compressed":              {"x", "Content-Encoding: gzip", "without compression", 415},
		"no JSON":                 {"{\n \"é\": NaN}", one, "at line 2, column 7", 400},
		"no object":               {"42", one, "must be a JSON object", 400},
		"another version":         {`{"specversion":"0.3"}`, one, "must be 1.0", 400},
		"time":                    {strings.Replace(fmt.Sprintf(event, "a", "1"), "2026-01-02T", "", 1), one, "RFC 3339", 400},
		"notbefore":               {`{"specversion":"1.0","id":"a","source":"s","type":"T","notbefore":"tomorrow"}`, one, "notbefore is not an RFC 3339", 400},
		"outlogsupersedes":        {`{"specversion":"1.0","id":"a","source":"s","type":"T","outlogsupersedes":true}`, one, "RFC 3339", 400},
		"both spellings":          {`{"specversion":"1.0","id":"a","source":"s","type":"T","notbefore":"1","not_before":"1"}`, one, "one of them", 400},
		"what the log refuses":    {strings.Replace(fmt.Sprintf(event, "a", "1"), "OrderPlaced", strings.Repeat("x", 200), 1), one, "limit is 128", 400},
	} {
		t.Run(name, func(t *testing.T) {
			status, _, text := r.post(c.body, c.contentType)
			require.Equal(t, c.status, status, text)
			require.Contains(t, text, c.says)
		})
	}
	require.Empty(t, r.events())
}

// TestPartsAreCountedBeforeTheyAreDecoded: a decoded part takes far more memory than its text.
func TestPartsAreCountedBeforeTheyAreDecoded(t *testing.T) {
	r := newPostFixture(t)
	for contentType, body := range map[string]string{
		"application/cloudevents-batch+json": "[" + strings.Repeat("0,", 2<<20) + "0]",
		"application/cloudevents+json":       "{" + strings.Repeat(`"a":0,`, 1<<19) + `"a":0}`,
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		status, _, text := r.post(body, "Content-Type: "+contentType)
		runtime.ReadMemStats(&after)
		require.Equal(t, 4, status/100, text)
		require.Contains(t, text, "the limit is")
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(12*len(body)))
	}
}

// slowReplica confirms the log after a delay.
type slowReplica struct {
	replicagate.HoldingReplica
	delay time.Duration
}

func (r slowReplica) AwaitLog(ctx context.Context) error {
	select {
	case <-time.After(r.delay):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestResponseWaitsForTheReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newPostFixture(t)
		body := fmt.Sprintf(event, "a", `{}`)

		r.gate.Replica = slowReplica{delay: 6 * time.Second}
		status, _, text := r.post(body, one)
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.Contains(t, text, "with the same ids")
		require.Len(t, r.events(), 1, "the event stays stored")

		status, _, _ = r.post(body, one)
		require.Equal(t, http.StatusServiceUnavailable, status, "a repeat waits too")

		r.gate.Replica = slowReplica{delay: 4 * time.Second}
		status, _, _ = r.post(body, one)
		require.Equal(t, http.StatusOK, status)
		require.Len(t, r.events(), 1)
	})
}
