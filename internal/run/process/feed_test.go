package process

import (
	"log/slog"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/outbox"
)

func newTestFeed() (*Feed, *testkit.Lines) {
	out := new(testkit.Lines)
	o := &slog.HandlerOptions{Level: slog.LevelInfo, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr { return a }}
	return NewFeed(slog.New(plainHandler{out: out, options: o})), out
}

// TestFeedAccountsForEveryAttempt at random rates, in few lines.
func TestFeedAccountsForEveryAttempt(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	attempts := []dispatch.Attempt{{Result: dispatch.Result{Verdict: dispatch.Delivered}}, {}, {Dead: true}}
	synctest.Test(t, func(t *testing.T) {
		feed, out := newTestFeed()
		began := time.Now()
		var want, got [3]int
		for range 100 {
			for range random.IntN(1 << random.IntN(9)) {
				kind := random.IntN(3)
				want[kind]++
				feed.Add("crm", attempts[kind])
			}
			time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond)
		}
		time.Sleep(3 * feedPeriod)
		sums := regexp.MustCompile(`(\d+) delivered(?:, (\d+) failed, (\d+) dead)?`)
		for line := range strings.Lines(out.String()) {
			sum := sums.FindStringSubmatch(line)
			for kind, word := range []string{" ok ", "next attempt", "dead until"} {
				if sum != nil {
					n, _ := strconv.Atoi(sum[kind+1])
					got[kind] += n
				} else if strings.Contains(line, word) {
					got[kind]++
				}
			}
		}
		require.Equal(t, want, got)
		require.Less(t, strings.Count(out.String(), "\n"), (maxLinesPerPeriod+1)*int(time.Since(began)/feedPeriod))
		feed.Add("crm", attempts[0])
		require.Regexp(t, "crm ok 0 ms\n$", out.String(), "single lines return after a quiet time")
	})
}

func TestFeedShowsNoControlsAndNoResponse(t *testing.T) {
	feed, out := newTestFeed()
	const text = "a\x1b[2J\r\u009b\u202e"
	probe := dispatch.Attempt{Type: text, Aggregate: outbox.Aggregate{Type: text, ID: "\n"}, Probing: true,
		Result: dispatch.Result{Status: text, Response: "private", Request: "private"}}
	feed.Add(text, probe)
	feed.Add(text, probe)
	feed.log.Warn(text, "error", text)
	require.Regexp(t, `^([ -~→]+\n){2}$`, out.String())
	require.NotContains(t, out.String(), "private")
}
