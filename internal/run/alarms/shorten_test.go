package alarms

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/health/notify"
	"outlog/internal/health/rules"
	"outlog/node"
	"outlog/store"
)

var ntfyProgram = flag.String("ntfy", "", "the ntfy program, for TestRealNtfy")

// outageOf returns the alarm for some targets that fail with an error.
func outageOf(t *testing.T, targets int, failure string) notify.Message {
	var news []node.Reason
	for i := range targets {
		name := fmt.Sprint("target", i)
		news = append(news, health.ReceiverFails.Reason(health.ConsumerComponent(name), name+" has failed every attempt ("+failure+")",
			"fix the cause, then `outlog retry --target "+name+" --dir /srv/shop/app.db.outlog` sends the failing events at once"))
	}
	db, err := store.Open(t.Context(), store.Options{Path: t.TempDir() + "/log.db"})
	require.NoError(t, err)
	defer db.Close()
	return notify.Compose(db.Engine(), health.Message{Kind: rules.Alarm, News: news}, news, "")
}

// sizeLimitedRecipient returns a recipient that answers a status to bodies above a size, and the bodies that
// it has got.
func sizeLimitedRecipient(t *testing.T, size, status int, settings string) (*notify.Recipient, *[][]byte) {
	var bodies [][]byte
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		bodies = append(bodies, body)
		if len(body) > size {
			w.WriteHeader(status)
		}
	}))
	t.Cleanup(server.Close)
	return NewRecipient(configOf(t, "notify: %s\n%s", server.URL, settings), webhook.NewSecret()), &bodies
}

// TestRandomAlarmsFit whatever the recipient's limit, with all keys, and with whole characters and commands.
func TestRandomAlarmsFit(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	for range testkit.Sized(12, 200) {
		size, targets := 1000+random.IntN(5000), 1+random.IntN(1<<random.IntN(9))
		m := outageOf(t, targets, strings.Repeat([]string{"x", "€", "&", `"`, "🔥"}[random.IntN(5)], random.IntN(1<<random.IntN(12))))
		lastTarget := fmt.Sprintf(`notify_when: any(.health[]; .component == "consumer target%d")`, targets-1)
		to, bodies := sizeLimitedRecipient(t, size, []int{400, 413, 422, 500}[random.IntN(4)], lastTarget)
		_, err := to.SendMessage(t.Context(), m)
		require.NoError(t, err)

		first, last := (*bodies)[0], (*bodies)[len(*bodies)-1]
		require.Equal(t, len(first) > size, len(*bodies) > 1)
		var whole, short map[string]any
		require.NoError(t, json.Unmarshal(first, &whole))
		require.NoError(t, json.Unmarshal(last, &short))
		require.Len(t, whole["health"], targets)
		require.ElementsMatch(t, slices.Collect(maps.Keys(whole)), slices.Collect(maps.Keys(short)))
		require.NotEmpty(t, short["health"])
		require.Equal(t, true, short["alarm"])
		text := short["text"].(string)
		require.Regexp(t, "^Deliveries to target0", text)
		require.True(t, strings.HasSuffix(text, m.Log), text)
		require.Equal(t, text != whole["text"], strings.Contains(text, "\nShortened; "))
		require.NotContains(t, text, string(utf8.RuneError))
		require.Zero(t, strings.Count(text, "`")%2, text)
	}
}

// TestOtherRefusalsShortenNothing, so that the retry brings the whole alarm.
func TestOtherRefusalsShortenNothing(t *testing.T) {
	for _, status := range []int{401, 403, 429, 502, 503} {
		to, bodies := sizeLimitedRecipient(t, 4096, status, "")
		_, err := to.SendMessage(t.Context(), outageOf(t, 30, "no connection"))
		require.ErrorContains(t, err, fmt.Sprint(status))
		require.Len(t, *bodies, 1)
	}
}

// TestSendTestIsAsLargeAsAnAlarm, so it fails where no alarm fits.
func TestSendTestIsAsLargeAsAnAlarm(t *testing.T) {
	to, bodies := sizeLimitedRecipient(t, 4096, 400, "")
	shortenedTo, err := to.SendTest(t.Context())
	require.NoError(t, err)
	require.Len(t, (*bodies)[1], shortenedTo)

	const mostReasonsInText = 10
	testBytes := len((*bodies)[0])
	to, bodies = sizeLimitedRecipient(t, 1<<20, 400, "")
	_, err = to.SendMessage(t.Context(), outageOf(t, mostReasonsInText, strings.Repeat("x", 200)))
	require.NoError(t, err)
	require.Greater(t, testBytes, len((*bodies)[0]))

	to, _ = sizeLimitedRecipient(t, 500, 400, "")
	_, err = to.SendTest(t.Context())
	require.ErrorContains(t, err, "answered 400")
}

// startNtfy returns the URL of a real server. With attachments it turns a large message into a file, as ntfy.sh does.
func startNtfy(t *testing.T, attachments bool) string {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, free.Close())
	url, dir := "http://"+free.Addr().String(), t.TempDir()
	config := fmt.Sprintf("listen-http: %s\nbase-url: %s\n", free.Addr(), url)
	if attachments {
		config += "attachment-cache-dir: " + t.TempDir()
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "server.yml"), []byte(config), 0o600))
	server := exec.CommandContext(t.Context(), *ntfyProgram, "serve", "--config", filepath.Join(dir, "server.yml"))
	require.NoError(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() })
	require.Eventually(t, func() bool {
		r, err := http.Get(url + "/v1/health")
		if err != nil {
			return false
		}
		return r.Body.Close() == nil
	}, testkit.Limit, 20*time.Millisecond)
	return url
}

// latestOf returns the latest message of an ntfy topic.
func latestOf(t *testing.T, topic string) (m struct {
	Title, Message string
	Attachment     any
}) {
	r, err := http.Get(topic + "/json?poll=1&since=latest")
	require.NoError(t, err)
	defer r.Body.Close()
	require.NoError(t, json.NewDecoder(r.Body).Decode(&m))
	return m
}

// TestRealNtfy shows the text of each alarm with the manual's example, and takes each alarm without it.
func TestRealNtfy(t *testing.T) {
	if *ntfyProgram == "" {
		testkit.RunsElsewhere(t, "it needs -ntfy; .ci/full monitoring runs it")
	}
	page, err := os.ReadFile("../../../docs/reference/health.md")
	require.NoError(t, err)
	example := regexp.MustCompile("(?s)## ntfy\n.*?```yaml\n(.*?)```").FindSubmatch(page)[1]
	t.Setenv("NTFY_TOKEN", "tk_"+strings.Repeat("a", 29))
	for _, attachments := range []bool{false, true} {
		url := startNtfy(t, attachments)
		manual := NewRecipient(configOf(t, "%s", strings.Replace(string(example), "https://ntfy.example.com", url, 1)), webhook.NewSecret())
		_, err := manual.SendTest(t.Context())
		require.NoError(t, err)
		require.Regexp(t, "^This is a test", latestOf(t, url+"/shop").Message)
		for _, m := range []notify.Message{outageOf(t, 1, "no connection"), outageOf(t, 5, "no connection"), outageOf(t, 200, strings.Repeat("€", 500))} {
			_, err := manual.SendMessage(t.Context(), m)
			require.NoError(t, err)
			got := latestOf(t, url+"/shop")
			require.Nil(t, got.Attachment)
			require.Equal(t, "outlog", got.Title)
			require.Regexp(t, `^Deliveries to target0.* are stalled\.\ntarget0 has failed`, got.Message)

			_, err = NewRecipient(configOf(t, "notify: %s/plain", url), webhook.NewSecret()).SendMessage(t.Context(), m)
			require.NoError(t, err)
		}
	}
}
