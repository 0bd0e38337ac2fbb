package parked

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/retry"
	"outlog/outbox"
	"outlog/store"
)

// djangoErrorPage returns an error page as Django writes it.
func djangoErrorPage(title string) string {
	return "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n  <title>" + title + "\n   at /hook</title>\n</head><body><h1>Sorry</h1>"
}

func TestSummary(t *testing.T) {
	for response, want := range map[string]string{
		"\n":                               "refused",
		djangoErrorPage("Can&#39;t parse"): "refused: Can't parse at /hook",
		"<h1>Server Error (500)</h1>":      "refused: Server Error (500)",
		"<HTML><title> </title><style>p":   "refused: an HTML page",
		"<fault>no stock</fault>":          "refused: <fault>no stock</fault>",
		`{"status":"error","error":"Bad Request","message":"no\nstock","trace":"a` + "\n[…]\n": "refused: no stock",
		`{"detail":[{"msg":"Field required","input":{"message":"hello"}}]}`:                    "refused: Field required",
		"{\r\n\t\"code\": 422\r\n}": `refused: { "code": 422 }`,
		"sending\nTraceback (most recent call last):\n  File \"x.py\", line 1\nKeyError: 'to'\n": "refused: KeyError: 'to'",
		strings.Repeat("no ", 21): "refused: " + strings.Repeat("no ", 19) + "no…",
		strings.Repeat("é", 201):  "refused: " + strings.Repeat("é", 200) + "…",
	} {
		require.Equal(t, want, Summary("refused\n"+response))
	}
}

func TestLabelIsTrueOfAllMembers(t *testing.T) {
	for want, members := range map[string][]string{
		"no key 'to'":                   {"no key 'to'", "no key 'to'"},
		"card * of order * has expired": {"card 1 of order a-7 has expired", "card 1 of order a-8 has expired", "card 2 of order a-7 has expired"},
		`no user "*" here`:              {`no user "Anna Berg" here`, `no user "Carl" here`, `no user "A B C" here`},
		"answered 500: * at /hook":      {"answered 500\n" + djangoErrorPage("KeyError"), "answered 500\n" + djangoErrorPage("ZeroDivisionError")},
		"answered 500*":                 {"answered 500\nKeyError", "answered 500"},
	} {
		var label Label
		for _, text := range members {
			label.Add(text)
		}
		require.Equal(t, want, label.String())
	}
}

func TestLabelOfMembersThatWereNotRead(t *testing.T) {
	const text = "answered 422\nno order 422 for anna@shop.example"
	for want, fingerprint := range map[string]string{
		"answered 422: no order * for *": responseFingerprint(422, text),
		"answered 422: *":                retry.Fingerprint(422, text),
	} {
		var label Label
		label.Add(text)
		label.AddSimilar(text, 422, fingerprint)
		require.Equal(t, want, label.String())
	}
}

// failWith records a failure, and returns the event's fingerprint.
func (fixture *queueFixture) failWith(e outbox.Record, f Failure) (fingerprint string) {
	fixture.inTransaction(func(ctx context.Context, tx *store.Tx) error { return fixture.queue.Fail(ctx, tx, &e, f) })
	require.NoError(fixture.t, fixture.db.Reader().QueryRow(`SELECT fingerprint FROM outlog_parked WHERE event_id = ?`, e.EventID).Scan(&fingerprint))
	return fingerprint
}

func answered(response string) Failure {
	return Failure{Status: 500, Error: "answered 500\n" + response, HasResponse: true}
}

func TestResponsesTellFailuresApart(t *testing.T) {
	f := newQueueFixture(t, false)
	e := f.append("a", 1)[0]
	bare := f.failWith(e, Failure{Status: 500, Error: "answered 500"})
	keyError := f.failWith(e, answered(djangoErrorPage("KeyError")))
	require.NotEqual(t, bare, keyError)
	require.NotEqual(t, keyError, f.failWith(e, answered(djangoErrorPage("ZeroDivisionError"))))

	taken := f.failWith(e, answered(`{"message":"order 7: anna@a.example is taken"}`))
	require.Equal(t, taken, f.failWith(e, answered(`{"message":"order 8: bert@b.example is taken"}`)))
	require.NotEqual(t, taken, f.failWith(e, answered(`{"message":"the database is down"}`)))

	require.Equal(t, bare, f.failWith(e, Failure{Status: 500, Error: "answered 500\na handler's own second line"}))
}

func TestSummaryOfACommandHasItsEnd(t *testing.T) {
	progress := strings.Repeat("[info] copying the next of the many files that this job has to copy before it can report any result\n", 5)
	cases := []struct{ name, output, want string }{
		{name: "a short output", output: "copying\nno space left\n", want: "copying no space left"},
		{name: "progress, then the error", output: progress + "cp: no space left\n", want: "cp: no space left"},
		{name: "Node", output: progress + "Error: no space left\n    at copy (job.js:1:7) {\n  code: 'ENOSPC'\n}\n\nNode.js v26.0.0\n", want: "Error: no space left"},
		{name: "Go", output: progress + "panic: no space left\n\ngoroutine 1 [running]:\nmain.main()\n\t/job.go:4 +0x25\n", want: "panic: no space left"},
		{name: "lines of JSON", output: `{"msg": "copying"}` + "\n" + `{"msg": "no space left"}`, want: "no space left"},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { require.Equal(t, "exit status 1: "+c.want, Summary("exit status 1\n"+c.output)) })
	}
	require.NotContains(t, Summary("answered 500\n"+progress+"the end"), "the end", "a response has its message first")
}
