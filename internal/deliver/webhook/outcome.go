package webhook

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/internal/engine/dispatch"
)

// outcomes are the verdicts that the setting outcome may give.
var outcomes = []dispatch.Verdict{dispatch.Delivered, dispatch.Failed, dispatch.Dead, dispatch.Later, dispatch.RateLimited, dispatch.Outage}

// outcomeOf returns the verdict for a word of that setting.
func outcomeOf(word string) (v dispatch.Verdict, known bool) {
	i := slices.IndexFunc(outcomes, func(v dispatch.Verdict) bool { return v.String() == word })
	if i < 0 {
		return v, false
	}
	return outcomes[i], true
}

const wordList = "delivered, failed, dead, later, limit or outage"

// defaultRule gives the outcome of responses that the target's settings do not decide.
type defaultRule struct {
	statuses []string // such as 410 or 4xx; none means any
	// The rule applies only if the URL has a placeholder, or a Retry-After counts.
	withPlaceholder, withRetryAfter bool

	outcome dispatch.Verdict
	advice  string // for the attempt's status
}

// defaults are tried in order. The table in docs/reference/webhooks.md is generated from them.
var defaults = []defaultRule{
	{statuses: []string{"207"}, outcome: dispatch.Failed, advice: "a part of the request may have failed, so set `outcome` or `success` to say what this response means"},
	{statuses: []string{"2xx"}, outcome: dispatch.Delivered},
	{statuses: []string{"3xx"}, outcome: dispatch.Failed, advice: "redirects are not followed, so the target needs the new URL"},
	{statuses: []string{"410"}, withPlaceholder: true, outcome: dispatch.Failed},
	{statuses: []string{"410"}, outcome: dispatch.Gone},
	{statuses: []string{"429", "502", "503", "504"}, outcome: dispatch.Overloaded},
	{statuses: []string{"403"}, withRetryAfter: true, outcome: dispatch.Overloaded},
	{outcome: dispatch.Failed},
}

// exchange is a response, with what is known of its request.
type exchange struct {
	response
	method         string
	hasPlaceholder bool // in the URL
	routine        bool // the target's last success had Retry-After too
}

// status returns the status as the tables spell it, such as 410.
func (x exchange) status() string { return strconv.Itoa(x.StatusCode) }

// class returns the class of the status, such as 4xx.
func (x exchange) class() string { return strconv.Itoa(x.StatusCode/100) + "xx" }

// askedWait returns the delay that Retry-After asks for, or 0 without that header.
//
// Some rate limiters put the header on every response, where it only says when their window ends. A 503
// or a 403 of such a receiver may have any cause, so its header does not count.
func (x exchange) askedWait() time.Duration {
	ambiguous := x.StatusCode == http.StatusServiceUnavailable || x.StatusCode == http.StatusForbidden
	if ambiguous && x.routine {
		return 0
	}
	after, _ := retryAfter(x.Header, time.Now())
	return after
}

// wait is askedWait for a response that the setting outcome does not decide.
func (x exchange) wait() time.Duration {
	if !mayAskToWait(x.StatusCode) {
		return 0
	}
	return x.askedWait()
}

// mayAskToWait reports whether Retry-After counts with a status by default.
func mayAskToWait(status int) bool {
	return status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable || status == http.StatusForbidden
}

func (r defaultRule) matches(x exchange) bool {
	if r.withPlaceholder && !x.hasPlaceholder {
		return false
	}
	if r.withRetryAfter && x.wait() == 0 {
		return false
	}
	return r.statuses == nil || slices.Contains(r.statuses, x.status()) || slices.Contains(r.statuses, x.class())
}

// meaning is an outcome with its reason.
type meaning struct {
	outcome dispatch.Verdict
	remark  string // continues the attempt's status, so it never quotes the response
	err     error  // of an expression, which may quote the response
}

// byDefault returns the meaning that the defaults give to a response.
func byDefault(x exchange) meaning {
	i := slices.IndexFunc(defaults, func(r defaultRule) bool { return r.matches(x) })
	m := meaning{outcome: defaults[i].outcome}
	if advice := defaults[i].advice; advice != "" {
		m.remark = "; " + advice
	}
	return m
}

// result converts a response with this meaning for the dispatcher.
func (m meaning) result(x exchange) dispatch.Result {
	r := dispatch.Result{Verdict: m.outcome, Code: x.StatusCode, Status: statusText(x.StatusCode) + m.remark, Response: string(x.body)}
	switch r.Verdict {
	case dispatch.Delivered:
		return r
	case dispatch.Later, dispatch.RateLimited:
		r.After = x.askedWait()
	case dispatch.Overloaded:
		r.After = x.wait()
		if r.After > 0 {
			r.Verdict = dispatch.Throttled
		}
	}
	r.TooLarge = x.StatusCode == http.StatusRequestEntityTooLarge

	// A 403 that asks outlog to wait is about a quota, for which new credentials do nothing.
	asksToWait := r.Verdict == dispatch.Throttled || r.Verdict == dispatch.RateLimited || r.Verdict == dispatch.Later
	forbidden := x.StatusCode == http.StatusForbidden && !asksToWait
	r.Unauthorized = forbidden || x.StatusCode == http.StatusUnauthorized
	if forbidden && x.unasked {
		r.Status += "; the server did not ask for the client certificate in the TLS 1.3 handshake, and outlog cannot send it later; " +
			"have the server ask on all paths or use TLS 1.2, or use a command target with curl"
	}
	if to := x.Header.Get("Location"); to != "" && x.class() == "3xx" {
		r.Response = strings.TrimSpace("Location: " + to + "\n" + r.Response)
	}
	if m.err != nil {
		r.Response = m.err.Error() + "\n" + r.Response
	}
	return r
}
