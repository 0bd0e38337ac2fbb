package webhook

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/dispatch"
)

func TestSuccessExpression(t *testing.T) {
	large := `{"pad":"` + strings.Repeat("x", 900<<10) + `","ok":true}`
	for _, c := range []struct {
		success string
		status  int
		body    string
		want    dispatch.Verdict
	}{
		{`.status < 300 or .status == 409`, 409, "", dispatch.Delivered},
		{`.status < 300 or .status == 409`, 410, "", dispatch.Gone},
		{`.status < 300 or .status == 409`, 429, "", dispatch.Throttled},
		{`.status == 410 and .method == "POST"`, 410, "", dispatch.Delivered},
		{`.headers["retry-after"] == "3"`, 429, "", dispatch.Delivered},
		{`.body.ok`, 200, `{"ok":false}`, dispatch.Failed},
		{`.body.ok`, 200, large, dispatch.Delivered},
		{`.body.error == null`, 200, large + strings.Repeat(" ", 200<<10), dispatch.Failed},
		{`.body.error == null`, 200, "<h1>Fatal error</h1>", dispatch.Failed},
		{`.body.error == null`, 204, "", dispatch.Delivered},
		{`.body.error == null`, 429, "<h1>Slow down</h1>", dispatch.Throttled},
		{`.body == "ok"`, 200, "ok", dispatch.Delivered},
		{`.body[].ok`, 200, `[{"ok":true},{"ok":true}]`, dispatch.Delivered},
		{`.body[].ok`, 200, `[{"ok":true},{"ok":false},{"ok":true}]`, dispatch.Failed},
		{`.body[].ok`, 200, `[{"ok":true},"busy"]`, dispatch.Failed},
		{`[.body[].ok]`, 200, `[{"ok":true},{"ok":false}]`, dispatch.Failed},
		{`.body[].ok`, 200, `[{"ok":true},{"ok":[false]}]`, dispatch.Failed},
		{`.body | map(.ok) | all`, 200, `[{"ok":true},{"ok":true}]`, dispatch.Delivered},
		{`.body.ok`, 200, `{"ok":"false"}`, dispatch.Failed},
		{`.body.ok`, 200, `{"ok":0}`, dispatch.Failed},
		{`.body.ok`, 200, `{"ok":{"crm":false}}`, dispatch.Failed},
		{`empty`, 200, "", dispatch.Failed},
	} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Retry-After", "3")
			w.WriteHeader(c.status)
			_, _ = io.WriteString(w, c.body)
		}))
		r := open(t, &Webhook{URL: srv.URL, Success: c.success}).Send(t.Context(), event)
		require.Equal(t, c.want, r.Verdict, "%s for %d: %s", c.success, c.status, r.Status)
		srv.Close()
	}
}

// TestSuccessMustYieldTrue: any other type is reported by the check if possible, and otherwise by the attempt.
func TestSuccessMustYieldTrue(t *testing.T) {
	for _, success := range []string{`.status`, `[.body.items[]?.ok]`, `"ok"`} {
		require.ErrorContains(t, (&Webhook{URL: "https://api.example", Success: success}).Check(), "instead of true or false", success)
	}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{"items":[{"ok":true}]}`) }))
	defer srv.Close()
	r := open(t, &Webhook{URL: srv.URL, Success: ".body.items | map(.ok)"}).Send(t.Context(), event)
	require.Equal(t, dispatch.Failed, r.Verdict)
	require.Equal(t, "answered 200 OK, but the success expression yields an array instead of true or false; end it with `| all`", r.Status)
}

// TestSuccessNeedsTheWholeBody, because the error may be in the part that is missing.
func TestSuccessNeedsTheWholeBody(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", "10") }))
	defer srv.Close()
	r := open(t, &Webhook{URL: srv.URL, Success: ".body.error == null"}).Send(t.Context(), event)
	require.Equal(t, dispatch.Failed, r.Verdict)
	require.Equal(t, "answered 200 OK, but its body was cut off: the server closed the connection (unexpected EOF)", r.Status)
}

func TestExpressionsThatAcceptAFailure(t *testing.T) {
	for _, success := range []string{`.status_code < 300`, `.status != "500"`} {
		require.ErrorContains(t, (&Webhook{URL: "https://api.example", Success: success}).Check(), "accepts a 500 with any body")
	}
	for success, warns := range map[string]bool{`.body.code < 400`: true, `.body.error == null`: true, `true`: true, `.body.ok`: false, `.status < 300 and .body.error == null`: false} {
		w := &Webhook{URL: "https://api.example", Success: success, Methods: map[string]string{"users.deleted": "DELETE", "*": "PUT"}}
		require.NoError(t, w.Check(), success)
		require.Equal(t, warns, len(w.Warnings([]string{"users.*"})) > 0, success)
		require.Contains(t, w.Warnings([]string{"user.*"})[0].Text, `leave out "users.deleted"`)
	}
}
