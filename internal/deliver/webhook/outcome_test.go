package webhook

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

var update = flag.Bool("update", false, "rewrite the table of defaults in docs/reference/webhooks.md")

func TestDefaultsInManual(t *testing.T) {
	const page = "../../../docs/reference/webhooks.md"
	table := "| status | condition | outcome |\n|---|---|---|\n"
	for _, r := range defaultRules {
		var conditions []string
		if r.withPlaceholder {
			conditions = append(conditions, "the URL has a placeholder")
		}
		if r.withRetryAfter {
			conditions = append(conditions, "its `Retry-After` counts")
		}
		statuses := cmp.Or(strings.Join(r.statuses, ", "), "any other")
		table += fmt.Sprintf("| %s | %s | %s |\n", statuses, strings.Join(conditions, " and "), r.outcome)
	}
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	written := regexp.MustCompile(`\| status \| condition .*\n(\|.*\n)+`).FindString(string(text))
	require.NotEmpty(t, written)
	if *update {
		require.NoError(t, os.WriteFile(page, []byte(strings.Replace(string(text), written, table, 1)), 0o644))
		return
	}
	require.Equal(t, table, written, "run `go test ./internal/deliver/webhook -update`")
}

// reply is what a test's receiver answers.
type reply struct {
	status     int
	retryAfter string
	body       string
}

// resultFor returns the result of one request that gets the reply. The target's URL is only a path.
func resultFor(t *testing.T, w Webhook, with reply) dispatch.Result {
	srv := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, _ *http.Request) {
		out.Header().Set("Retry-After", with.retryAfter)
		out.WriteHeader(with.status)
		_, _ = io.WriteString(out, with.body)
	}))
	defer srv.Close()
	w.URL = srv.URL + w.URL
	return open(t, &w).Send(t.Context(), event)
}

func TestOutcomes(t *testing.T) {
	type result = dispatch.Result
	const wait = 7 * time.Second
	var (
		sampleURL = Webhook{}
		resource  = Webhook{URL: "/{event_id}"}
		mapped    = Webhook{Outcomes: map[string]string{"207": "delivered", "403": "limit", "404": "later", "429": "failed", "4xx": "dead", "500": "outage"}}
		computed  = Webhook{Outcome: ".body.next"}
	)
	for i, c := range []struct {
		to           Webhook
		reply        reply
		want         result
		statusSuffix string
	}{
		{sampleURL, reply{200, "7", ""}, result{Verdict: dispatch.Delivered}, ""},
		{sampleURL, reply{207, "", ""}, result{}, "set `outcome` or `success`"},
		{sampleURL, reply{301, "7", ""}, result{}, "redirects are not followed"},
		{sampleURL, reply{401, "7", ""}, result{Unauthorized: true}, ""},
		{sampleURL, reply{403, "", ""}, result{Unauthorized: true}, ""},
		{sampleURL, reply{403, "7", ""}, result{Verdict: dispatch.Throttled, After: wait}, ""},
		{sampleURL, reply{410, "7", ""}, result{Verdict: dispatch.Gone}, ""},
		{resource, reply{410, "7", ""}, result{}, ""},
		{sampleURL, reply{413, "", ""}, result{TooLarge: true}, ""},
		{sampleURL, reply{429, "", ""}, result{Verdict: dispatch.Overloaded}, ""},
		{sampleURL, reply{500, "", ""}, result{}, ""},
		{sampleURL, reply{422, "7", ""}, result{}, ""},
		{sampleURL, reply{429, "7", ""}, result{Verdict: dispatch.Throttled, After: wait}, ""},
		{sampleURL, reply{500, "7", ""}, result{}, ""},
		{sampleURL, reply{502, "7", ""}, result{Verdict: dispatch.Overloaded}, ""},
		{sampleURL, reply{503, "7", ""}, result{Verdict: dispatch.Throttled, After: wait}, ""},

		{mapped, reply{207, "", ""}, result{Verdict: dispatch.Delivered}, ""},
		{mapped, reply{403, "", ""}, result{Verdict: dispatch.RateLimited}, "(outcome: limit)"},
		{mapped, reply{403, "7", ""}, result{Verdict: dispatch.RateLimited, After: wait}, ""},
		{mapped, reply{404, "", ""}, result{Verdict: dispatch.Later}, ""},
		{mapped, reply{404, "7", ""}, result{Verdict: dispatch.Later, After: wait}, ""},
		{mapped, reply{429, "7", ""}, result{}, ""},
		{mapped, reply{410, "", ""}, result{Verdict: dispatch.Dead}, ""},
		{mapped, reply{500, "", ""}, result{Verdict: dispatch.Outage}, ""},
		{mapped, reply{503, "", ""}, result{Verdict: dispatch.Overloaded}, ""},

		{computed, reply{200, "", `{"next":"dead"}`}, result{Verdict: dispatch.Dead}, ""},
		{computed, reply{200, "", "\uFEFF" + `{"next":"later"}`}, result{Verdict: dispatch.Later}, ""},
		{computed, reply{200, "", `{}`}, result{Verdict: dispatch.Delivered}, ""},
		{computed, reply{429, "", `{}`}, result{Verdict: dispatch.Overloaded}, ""},
		{computed, reply{200, "", `{"next":"gone"}`}, result{}, "did not yield one outcome"},
		{computed, reply{200, "", `{"next":true}`}, result{}, "did not yield one outcome"},
		{computed, reply{429, "7", "<h1>Slow down</h1>"}, result{}, "the outcome expression failed"},
		{Webhook{Outcome: `"delivered", "failed"`}, reply{200, "", ""}, result{}, "did not yield one outcome"},
		{Webhook{Outcome: `select(.status == 409) | "delivered"`}, reply{200, "", ""}, result{Verdict: dispatch.Delivered}, ""},
		{Webhook{Success: ".body.ok"}, reply{207, "", "\uFEFF" + `{"ok":true}`}, result{Verdict: dispatch.Delivered}, ""},
	} {
		r := resultFor(t, c.to, c.reply)
		got := result{Verdict: r.Verdict, After: r.After, TooLarge: r.TooLarge, Unauthorized: r.Unauthorized}
		require.Equal(t, c.want, got, "case %d: %s", i, r.Status)
		require.Contains(t, r.Status, c.statusSuffix, "case %d", i)
	}
}

// TestRetryAfterOnEveryResponse plays random responses. A target waits only if the header can
// mean that, by what the receiver has sent before.
func TestRetryAfterOnEveryResponse(t *testing.T) {
	var next atomic.Pointer[reply]
	srv := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, _ *http.Request) {
		out.Header().Set("Retry-After", next.Load().retryAfter)
		out.WriteHeader(next.Load().status)
	}))
	defer srv.Close()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	statuses := []int{200, 204, 400, 401, 403, 422, 423, 429, 500, 502, 503, 504}
	for _, outcomes := range []map[string]string{nil, {"423": "later", "503": "limit"}} {
		h := open(t, &Webhook{URL: srv.URL, Outcomes: outcomes})
		onSuccesses := false
		for range 300 {
			r := reply{status: statuses[random.IntN(len(statuses))], retryAfter: []string{"", "3600"}[random.IntN(2)]}
			next.Store(&r)
			var meant bool
			switch r.status {
			case 200, 204:
				onSuccesses = r.retryAfter != ""
			case 429:
				meant = true
			case 403, 503:
				meant = !onSuccesses
			case 423:
				meant = outcomes != nil
			}
			waits := h.Send(t.Context(), event).After == time.Hour
			require.Equal(t, meant && r.retryAfter != "", waits, "%+v with %v", r, outcomes)
		}
	}
}

func TestOutcomeIsChecked(t *testing.T) {
	for want, w := range map[string]Webhook{
		"outcome: success is a short form": {Success: ".status == 200", Outcomes: map[string]string{"409": "delivered"}},
		"outcome.40x: not a status":        {Outcomes: map[string]string{"40x": "dead"}},
		"outcome.409: must be delivered":   {Outcomes: map[string]string{"409": "refused"}},
		"outcome: invalid jq expression":   {Outcome: "delivered"},
	} {
		w.URL = "https://api.example"
		require.ErrorContains(t, w.Check(), want)
	}
}

func TestWarningsAboutResponseRules(t *testing.T) {
	const nothing = "accepts no ordinary response"
	for _, c := range []struct {
		w    Webhook
		want string
	}{
		{Webhook{Success: `.status == "200"`}, nothing},
		{Webhook{Success: `.status == "200" and .body.ok`}, nothing},
		{Webhook{Success: `.ok`}, nothing},
		{Webhook{Success: `.headers["X-Result"] == "ok"`}, `write .headers["x-result"]`},
		{Webhook{Success: `.headers["x-result"] == "ok"`}, ""},
		{Webhook{Success: `.status == 201 and (.body.ok // false)`}, ""},
		{Webhook{Success: `.status == 204 and .method == "PUT"`, Methods: map[string]string{"*": "put"}}, ""},
		{Webhook{Outcome: `if .ok then "delivered" else "failed" end`}, nothing},
		{Webhook{Outcome: `if .body.ok then "delivered" else "failed" end`}, ""},
		{Webhook{Outcome: `if .status == 409 then "delivered" end`}, "needs `else null`"},
		{Webhook{Outcomes: map[string]string{"2xx": "failed"}}, nothing},
		{Webhook{Outcome: `if .status == 429 then "limited" else null end`}, "for status 429"},
		{Webhook{Outcomes: map[string]string{"4xx": "dead"}}, "a 429 makes its event dead"},
		{Webhook{Outcomes: map[string]string{"404": "delivered"}}, "the 404 that a proxy sends"},
		{Webhook{Success: `.status < 300 or .method == "DELETE" and .status == 404`}, "the 404 that a proxy sends"},
		{Webhook{Success: `.status < 300 or .status == 404 and .body == null`}, ""},
		{Webhook{Success: `.status < 500`}, "accepts an empty 429"},
		{Webhook{Outcomes: map[string]string{"5xx": "delivered"}}, "accepts an empty 500"},
	} {
		c.w.URL = "https://api.example"
		require.NoError(t, c.w.Check())
		doubts := c.w.Warnings(nil)
		require.Equal(t, c.want == "", len(doubts) == 0, "%+v: %v", c.w, doubts)
		require.Contains(t, fmt.Sprint(doubts), c.want)
	}
}
