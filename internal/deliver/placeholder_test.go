package deliver

import (
	"encoding/json"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/placeholder"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

// startRecordingServer returns the URL of a server, and the requests that it gets with their bodies in Pattern.
func startRecordingServer(t *testing.T) (string, <-chan *http.Request) {
	got := make(chan *http.Request, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Pattern = string(body)
		got <- r
	}))
	t.Cleanup(srv.Close)
	return srv.URL, got
}

func withPayload(payload string) kind.Event {
	return kind.Event{ID: event.ID, Type: "user.updated", AggregateType: "user", AggregateID: "42", Body: []byte(`{"payload":` + payload + `}`)}
}

func unescaped(t *testing.T, text string) string {
	plain, err := url.PathUnescape(text)
	require.NoError(t, err)
	return plain
}

// TestPlaceholdersKeepTheirPlace sends arbitrary text through each placeholder in each place. The receiver
// finds that text there, and everything else as it was configured.
func TestPlaceholdersKeepTheirPlace(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	pieces := []string{"", ".", "..", "/", `\`, "?", "#", "&", "=", "%", "%2F", "%2e", "+", " ", "\r\n", "X-Added: 1", "\x00", "\t", ";", ",", `"`, "$SYS", "@", ":", "{type}", "é", "\u2028", "😀", "a"}
	origin, got := startRecordingServer(t)
	for _, name := range []string{"type", "aggregate_type", "aggregate_id", "event_id", "payload.a.b"} {
		p := "{" + name + "}"
		c := open(t, Spec{Body: ".payload.a", To: &webhook.Webhook{URL: origin + "/v1/{x y}/" + p + "/end?first=1&q=" + p + "&last={2}", Headers: map[string]string{"X-Value": p, "X-Json": `{"a":1}`}, Slashes: webhook.EncodeSlashes}})
		sent := 0
		for range 500 {
			var value string
			for range 1 + random.IntN(4) {
				value += pieces[random.IntN(len(pieces))]
			}
			quoted, _ := json.Marshal(value)
			e := withPayload(`{"a":{"b":` + string(quoted) + `}}`)
			if e.Type, e.AggregateType, e.AggregateID = value, value, value; name == "event_id" {
				value = e.ID
			}
			e.Fields = map[string]string{name: value}
			topic := placeholder.Parse("shop/"+p+"/end").Fill(e, placeholder.Topic)
			levels := strings.Split(topic, "/")
			require.Len(t, levels, 3)
			require.Equal(t, value, unescaped(t, levels[1]))
			require.False(t, strings.ContainsAny(topic, "+#$") || strings.ContainsFunc(topic, unicode.IsControl), topic)

			e.Fields = nil
			r := c.sendUnlogged(t.Context(), e)
			if value == "" || strings.ContainsAny(value[:1]+value[len(value)-1:], `/\`) {
				require.Equal(t, dispatch.Dead, r.Verdict, "%q", value)
				continue
			}
			if r.Verdict == dispatch.Dead {
				require.True(t, strings.Contains(value, "."), "%q is refused: %s", value, r.Status)
				continue
			}
			require.NoError(t, r.Err(), "%q", value)
			request := testkit.Receive(t, got)
			sent++
			target, _, _ := strings.Cut(request.RequestURI, "?")
			segments := strings.Split(target, "/")
			require.Len(t, segments, 5, "%q", value)
			require.Equal(t, []string{"v1", "{x y}", value, "end"}, []string{segments[1], unescaped(t, segments[2]), unescaped(t, segments[3]), segments[4]})
			resolved := path.Clean(strings.ReplaceAll(request.URL.Path, `\`, "/")) // as a server does that decodes first
			require.Regexp(t, `(?s)^/v1/\{x y\}/.+/end$`, resolved)
			require.Equal(t, strings.Count(value, "."), strings.Count(resolved, "."), "%q", value)
			require.Equal(t, url.Values{"first": {"1"}, "q": {value}, "last": {"{2}"}}, request.URL.Query())
			require.Equal(t, []string{value, `{"a":1}`, ""}, []string{unescaped(t, request.Header.Get("X-Value")), request.Header.Get("X-Json"), request.Header.Get("X-Added")})
			require.False(t, strings.ContainsAny(request.Header.Get("X-Value"), `",;`))
		}
		require.Greater(t, sent, 300)
	}
}

func TestSlashesInAPath(t *testing.T) {
	origin, got := startRecordingServer(t)
	for _, setting := range []string{"", webhook.EncodeSlashes, webhook.RefuseSlashes} {
		hook := &webhook.Webhook{URL: origin + "/users/{aggregate_id}?next={type}", Slashes: setting}
		require.Empty(t, hook.Warnings(nil))
		c := open(t, Spec{To: hook})
		for id, allowed := range map[string]bool{"bob": true, "a/keys": setting == "encode", `a\keys`: setting == "encode", "/bob": false, "bob/": false} {
			e := withPayload(`{}`)
			e.AggregateID, e.Type = id, "/in/a/query/"
			r := c.sendUnlogged(t.Context(), e)
			if !allowed {
				require.Equal(t, dispatch.Dead, r.Verdict, "%q with %q", id, setting)
				continue
			}
			require.NoError(t, r.Err())
			require.Equal(t, "/users/"+url.PathEscape(id), testkit.Receive(t, got).URL.EscapedPath())
		}
	}
	require.Empty(t, got)
}

// TestHiddenPartsOfAURL cuts random URLs into a part from the file and a part from a variable. No word
// of the latter is in the stored request, and the receiver's quote of the path or the query is masked.
func TestHiddenPartsOfAURL(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "Cannot POST "+r.URL.EscapedPath()+" with "+r.URL.RawQuery)
	}))
	defer srv.Close()
	for range 300 {
		word := func(i int) string {
			return "QRSTUVW"[i:i+1] + strings.Repeat([]string{"z", "é", "%2C"}[random.IntN(3)], random.IntN(4))
		}
		pieces := []string{srv.URL, "/hooks/", word(0), "/", word(1), "/", word(2), "/{aggregate_id}", "?kind=", word(3), "&", word(4), "={type}"}
		if random.IntN(2) == 0 {
			pieces[7] = ""
		}
		from := random.IntN(len(pieces))
		hidden := strings.Join(pieces[from:from+1+random.IntN(len(pieces)-from)], "")
		hook := &webhook.Webhook{URL: strings.Join(pieces, ""), URLSecrets: []string{hidden}}
		r := open(t, Spec{To: hook, KnownSecrets: hook.URLSecrets}).sendUnlogged(t.Context(), withPayload(`{}`))
		require.NoError(t, r.Err())
		shown := strings.TrimPrefix(r.Request, "POST ")
		for _, letter := range []string{"Q", "R", "S", "T", "U"} {
			if strings.Contains(hidden, letter) {
				require.NotContains(t, shown, letter, "%s in %s", hidden, hook.URL)
				require.NotContains(t, strings.TrimPrefix(r.Response, "Cannot POST"), letter, "%s in %s", hidden, hook.URL)
			}
		}
		require.True(t, strings.HasSuffix(shown, "user.updated"), "the values of placeholders stay: %s", shown)
	}
}

func TestValuesOfPlaceholders(t *testing.T) {
	origin, got := startRecordingServer(t)
	c := open(t, Spec{When: `.payload != {skip: true}`, To: &webhook.Webhook{URL: origin + "/{payload.v}?also={payload.list.1}"}})
	for v, want := range map[string]string{`12345678901234567891`: "/12345678901234567891?also=", `1.50`: "/1.50?also=", `false`: "/false?also="} {
		require.NoError(t, c.sendUnlogged(t.Context(), withPayload(`{"v":`+v+`,"list":[1,""]}`)).Err())
		require.Equal(t, want, testkit.Receive(t, got).RequestURI)
	}
	for payload, want := range map[string]string{
		`{}`: "the event has no payload.v", `5`: "the event has no payload.v", `{"v":1,"list":[1]}`: "the event has no payload.list.1",
		`{"v":null}`: "payload.v is null", `{"v":[1]}`: "payload.v is an object or a list", `{"v":"` + strings.Repeat("x", 9000) + `"}`: "longer than 8 KiB",
		`{"v":"","list":[1,2]}`: "payload.v is empty", `{"v":"..","list":[1,2]}`: "would change the path",
	} {
		r := c.sendUnlogged(t.Context(), withPayload(payload))
		require.Equal(t, dispatch.Dead, r.Verdict)
		require.Contains(t, r.Status, want)
	}
	require.Equal(t, dispatch.Skipped, c.sendUnlogged(t.Context(), withPayload(`{"skip":true}`)).Verdict, "an event that is not sent needs no value")
	require.Empty(t, got)
}

func TestRequestSettingsAreChecked(t *testing.T) {
	const origin = "https://api.example"
	for want, s := range map[string]Spec{
		"only in the path and the query": {To: &webhook.Webhook{URL: "https://{payload.team}.example/"}},
		"not a URL":                      {To: &webhook.Webhook{URL: origin + ":{payload.port}/"}},
		"must be a parameter's value":    {To: &webhook.Webhook{URL: origin + "/?{type}=1"}},
		"not a host name":                {To: &webhook.Webhook{URL: origin, Headers: map[string]string{"Host": "{type}"}}},
		"the placeholders from the URL":  {To: &webhook.Webhook{URL: origin + "/{type}"}, Schedule: dispatch.Schedule{Batch: 2}},
		"placeholders from the header X-Id": {To: &webhook.Webhook{URL: origin, Headers: map[string]string{"X-Id": "{event_id}"}},
			Schedule: dispatch.Schedule{Batch: 2}},
		"is not POST, PUT, PATCH or DELETE":  {To: &webhook.Webhook{URL: origin, Methods: map[string]string{"*": "GET"}}},
		"it has no effect without batch":     {BatchBody: ".", To: &webhook.Webhook{URL: origin}},
		"is an assignment":                   {To: &webhook.Webhook{URL: origin, Success: ".status = 200"}},
		"a number or a text always counts a": {To: &webhook.Webhook{URL: origin, Success: ".status == 200 or 409"}},
	} {
		require.ErrorContains(t, s.Check(), want)
	}
	require.NoError(t, Spec{To: &webhook.Webhook{URL: origin, Methods: map[string]string{"a*": "put"}}, Schedule: dispatch.Schedule{Batch: 2}}.Check())
}

func TestMostSpecificMethodWins(t *testing.T) {
	origin, got := startRecordingServer(t)
	c := open(t, Spec{Body: ".payload", To: &webhook.Webhook{URL: origin, Methods: map[string]string{"user.deleted": "DELETE", "user.deleted*": "POST", "user.*": "put", "*.changed": "PATCH"}}})
	for eventType, want := range map[string]string{"user.deleted": "DELETE ", "user.created": "PUT null", "user.changed": "PATCH null", "userXcreated": "POST null"} {
		e := withPayload("null")
		e.Type = eventType
		require.NoError(t, c.sendUnlogged(t.Context(), e).Err())
		r := testkit.Receive(t, got)
		require.Equal(t, want, r.Method+" "+r.Pattern)
	}
}

// TestAttemptsKeepTheirRequest, whether they fail or succeed, and without its secrets.
func TestAttemptsKeepTheirRequest(t *testing.T) {
	statuses := make(chan int, 2)
	statuses <- 500
	statuses <- 200
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(<-statuses) }))
	defer srv.Close()
	f := start(t, Spec{Name: "crm", KnownSecrets: []string{"hunter2"}, To: &webhook.Webhook{Methods: map[string]string{"*": "PUT"},
		URL: srv.URL + "/hunter2/0123456789abcdef%2f/{aggregate_id}?api_key=abc&n={payload.n}&v=2"},
		Schedule: dispatch.Schedule{BackoffMin: 1e6}})
	f.emit("a b", map[string]int{"n": 7})
	want := "PUT " + srv.URL + "/[secret]/[secret]/a%20b?api_key=[secret]&n=7&v=2"
	f.awaitQuery(want, `SELECT request FROM outlog_attempts WHERE outcome = 'failed'`)
	f.awaitQuery(want, `SELECT request FROM outlog_responses`)
	require.NotContains(t, f.logged.String(), "n=7")
}

// TestBatchBody: an event for which the expression fails is the only one that is dead.
func TestBatchBody(t *testing.T) {
	got := make(chan string, 100)
	srv := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		for line := range strings.Lines(string(body)) {
			got <- line
		}
	}))
	defer srv.Close()
	f := start(t)
	for i, payload := range []any{1, 2, 3, "four", 5, 6, 7} {
		f.emit(string(rune('a'+i)), payload)
	}
	f.apply(Spec{Name: "bulk", Body: "{n: .payload}", BatchBody: `map("\(.n + 10)\n") | add`, To: &webhook.Webhook{URL: srv.URL},
		Schedule: dispatch.Schedule{Batch: 10, Concurrency: 1}})
	var lines []string
	for range 6 {
		lines = append(lines, testkit.Receive(t, got))
	}
	require.Equal(t, []string{"11\n", "12\n", "13\n", "15\n", "16\n", "17\n"}, slices.Sorted(slices.Values(lines)))
	f.awaitQuery("d dead", `SELECT group_concat(aggregate_id || ' ' || state) FROM outlog_parked`)
	f.awaitQuery("1", `SELECT last_error LIKE 'the batch_body expression failed%' FROM outlog_parked`)
}
