package run

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

// TestRecipes loads each example of the manual's page, and compares what a receiver gets with
// the format that the service documents.
func TestRecipes(t *testing.T) {
	got := make(chan string, 1)
	mock := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got <- r.Header.Get("Content-Type") + r.Header.Get("Title") + " " + string(body)
	}))
	defer mock.Close()
	for _, service := range []string{"SLACK", "DISCORD", "TEAMS", "NTFY"} {
		t.Setenv(service+"_URL", mock.URL)
	}
	page, err := os.ReadFile("../../../docs/expressions.md")
	require.NoError(t, err)
	e, err := deliver.Trial("OrderPlaced", []byte(`{"total":700,"customer":"<!channel> & \"Co\""}`))
	require.NoError(t, err)
	var sent []string
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllSubmatch(page, -1) {
		c := newApp(t).config(string(block[1]))
		if c.Notify == "" {
			r, err := deliver.SendOnce(t.Context(), c.Targets[0], c.Dir, e)
			require.NoError(t, err)
			require.Equal(t, dispatch.Delivered, r.Verdict, r.Err())
		} else {
			to, err := Notifier(c.Config)
			require.NoError(t, err)
			require.NoError(t, to.post(t.Context(), message{Text: "all clear", Well: true}))
			require.NoError(t, to.post(t.Context(), message{Text: "alarm"}))
		}
		sent = append(sent, testkit.Receive(t, got))
	}
	host, _ := os.Hostname()
	require.Equal(t, []string{
		`application/json {"text":"Order test: 700 EUR"}`,
		`application/json {"text":"Order test from &lt;!channel&gt; &amp; \"Co\""}`,
		`application/json {"allowed_mentions":{"parse":[]},"content":"Order test from <!channel> & \"Co\""}`,
		`application/json {"attachments":[{"content":{"body":[{"text":"Order test from <!channel> & \"Co\"","type":"TextBlock","wrap":true}],"type":"AdaptiveCard","version":"1.2"},` +
			`"contentType":"application/vnd.microsoft.card.adaptive"}],"type":"message"}`,
		`text/plain; charset=utf-8New order Order test from <!channel> & "Co"`,
		`application/json {"content":"alarm\n` + host + `"}`,
	}, sent)
}
