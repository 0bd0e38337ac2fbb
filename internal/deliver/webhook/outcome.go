package webhook

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/internal/engine/dispatch"
)

// outcomes are the verdicts that the setting `outcome` may give.
var outcomes = []dispatch.Verdict{
	dispatch.Delivered, dispatch.Failed, dispatch.Dead, dispatch.Later, dispatch.RateLimited, dispatch.Outage,
}

// parseOutcome returns the verdict for a value of the setting `outcome`, such as "later".
func parseOutcome(word string) (v dispatch.Verdict, ok bool) {
	i := slices.IndexFunc(outcomes, func(v dispatch.Verdict) bool { return v.String() == word })
	if i < 0 {
		return v, false
	}
	return outcomes[i], true
}

const validOutcomes = "delivered, failed, dead, later, limit or outage"

// defaultRule gives the outcome of responses that the target's settings do not decide.
type defaultRule struct {
	// statuses has statuses or classes, such as 410 or 4xx. If it is nil, any status matches.
	statuses []string
	// These restrict the rule to URLs with a placeholder, or to responses whose Retry-After is
	// honoured.
	withPlaceholder, withRetryAfter bool

	outcome dispatch.Verdict
	advice  string // appended to the attempt's status
}

// defaultRules are tried in order. The table in docs/reference/webhooks.md is generated from them.
var defaultRules = []defaultRule{
	{
		statuses: []string{"207"},
		outcome:  dispatch.Failed,
		advice: "a part of the request may have failed, so set `outcome` or `success` to say what this response means " +
			"(only in outlog.yaml)",
	},
	{statuses: []string{"2xx"}, outcome: dispatch.Delivered},
	{
		statuses: []string{"3xx"},
		outcome:  dispatch.Failed,
		advice:   "redirects are not followed, so the target needs the new URL",
	},
	{statuses: []string{"410"}, withPlaceholder: true, outcome: dispatch.Failed},
	{statuses: []string{"410"}, outcome: dispatch.Gone},
	{statuses: []string{"429", "502", "503", "504"}, outcome: dispatch.Overloaded},
	{statuses: []string{"403"}, withRetryAfter: true, outcome: dispatch.Overloaded},
	{outcome: dispatch.Failed},
}

// exchange is a response, with the facts about its request that are needed to classify it.
type exchange struct {
	response
	method            string
	urlHasPlaceholder bool

	// alwaysSendsRetryAfter is true if even the last successful response had a Retry-After header.
	alwaysSendsRetryAfter bool
}

// status returns the status code as a key for the rules, such as "410".
func (x exchange) status() string { return strconv.Itoa(x.StatusCode) }

// class returns the class of the status, such as 4xx.
func (x exchange) class() string { return strconv.Itoa(x.StatusCode/100) + "xx" }

// requestedDelay returns the delay that Retry-After asks for, or 0 without that header.
//
// Some rate limiters put the header on every response, where it only says when their window
// ends. A 503 or a 403 from such a receiver may have any cause, so its header is ignored.
func (x exchange) requestedDelay() time.Duration {
	ambiguous := x.StatusCode == http.StatusServiceUnavailable || x.StatusCode == http.StatusForbidden
	if ambiguous && x.alwaysSendsRetryAfter {
		return 0
	}
	after, _ := parseRetryAfter(x.Header, time.Now())
	return after
}

// defaultDelay returns requestedDelay if the default rules honour Retry-After for the status,
// and otherwise 0.
func (x exchange) defaultDelay() time.Duration {
	if !honoursRetryAfter(x.StatusCode) {
		return 0
	}
	return x.requestedDelay()
}

// honoursRetryAfter reports whether the default rules honour Retry-After for a status.
func honoursRetryAfter(status int) bool {
	return status == http.StatusTooManyRequests ||
		status == http.StatusServiceUnavailable ||
		status == http.StatusForbidden
}

func (r defaultRule) matches(x exchange) bool {
	if r.withPlaceholder && !x.urlHasPlaceholder {
		return false
	}
	if r.withRetryAfter && x.defaultDelay() == 0 {
		return false
	}
	return r.statuses == nil || slices.Contains(r.statuses, x.status()) || slices.Contains(r.statuses, x.class())
}

// classification is the outcome of a response, with an explanation.
type classification struct {
	outcome dispatch.Verdict
	// statusSuffix is appended to the attempt's status, which is logged. So it must never quote the
	// response.
	statusSuffix string
	// err is the error of a failed expression. It may quote the response.
	err error
}

// classifyByDefault classifies a response by the first default rule that matches.
func classifyByDefault(x exchange) classification {
	i := slices.IndexFunc(defaultRules, func(r defaultRule) bool { return r.matches(x) })
	c := classification{outcome: defaultRules[i].outcome}
	if advice := defaultRules[i].advice; advice != "" {
		c.statusSuffix = "; " + advice
	}
	return c
}

// toResult converts a classified response to a result for the dispatcher.
func (c classification) toResult(x exchange) dispatch.Result {
	result := dispatch.Result{
		Verdict:  c.outcome,
		Code:     x.StatusCode,
		Status:   statusText(x.StatusCode) + c.statusSuffix,
		Response: string(x.body),
	}

	switch result.Verdict {
	case dispatch.Delivered:
		return result
	case dispatch.Later, dispatch.RateLimited:
		result.After = x.requestedDelay()
	case dispatch.Overloaded:
		result.After = x.defaultDelay()
		if result.After > 0 {
			result.Verdict = dispatch.Throttled
		}
	}
	result.TooLarge = x.StatusCode == http.StatusRequestEntityTooLarge

	// A 403 that asks outlog to wait is about a quota, for which new credentials do nothing.
	asksToWait := result.Verdict == dispatch.Throttled ||
		result.Verdict == dispatch.RateLimited ||
		result.Verdict == dispatch.Later
	forbidden := x.StatusCode == http.StatusForbidden && !asksToWait
	result.Unauthorized = forbidden || x.StatusCode == http.StatusUnauthorized
	if forbidden && x.clientCertUnused {
		result.Status += "; the server did not ask for the client certificate in the TLS 1.3 handshake, " +
			"and outlog cannot send it later; " +
			"have the server ask on all paths or use TLS 1.2, or use a command target with curl"
	}

	if location := x.Header.Get("Location"); location != "" && x.class() == "3xx" {
		result.Response = strings.TrimSpace("Location: " + location + "\n" + result.Response)
	}
	if c.err != nil {
		result.Response = c.err.Error() + "\n" + result.Response
	}
	return result
}
