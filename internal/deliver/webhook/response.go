package webhook

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"outlog/internal/deliver/jq"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/network"
	"outlog/internal/engine/dispatch"
)

// resultOf converts a response to a result, by its status.
func resultOf(resp response, now time.Time) dispatch.Result {
	code := resp.StatusCode
	r := dispatch.Result{Code: code, Answer: string(resp.body), Status: statusText(code)}
	r.Unauthorized = code == http.StatusUnauthorized || code == http.StatusForbidden
	if code == http.StatusForbidden && resp.unasked {
		r.Status += "; the server did not ask for the client certificate in the TLS 1.3 handshake, and outlog cannot send it later; " +
			"have the server ask on all paths or use TLS 1.2, or use a command target with curl"
	}
	switch {
	case code/100 == 2:
		r.Verdict = dispatch.Delivered
	case code/100 == 3:
		r.Status += "; redirects are not followed, so the target needs the new URL"
		if to := resp.Header.Get("Location"); to != "" {
			r.Answer = strings.TrimSpace("Location: " + to + "\n" + r.Answer)
		}
	case code == http.StatusGone:
		r.Verdict = dispatch.Gone
	case code == http.StatusTooManyRequests, code == http.StatusServiceUnavailable:
		if after, ok := retryAfter(resp.Header, now); ok {
			r.Verdict, r.After = dispatch.Throttled, after
		}
	}
	fromGateway := code >= http.StatusBadGateway && code <= http.StatusGatewayTimeout
	r.Busy = code == http.StatusTooManyRequests || fromGateway
	return r
}

// maxSuccessBody is the size up to which a response is parsed for the success expression.
const maxSuccessBody = 1 << 20

// parseSuccess returns nil for an empty text. It refuses the mistakes with which every response is a success, or none.
func parseSuccess(text string) (*jq.Expression, error) {
	x, err := jq.Compile(text)
	switch {
	case err != nil:
		return nil, kind.Wrong("success", "%v", err)
	case x == nil:
		return nil, nil
	case jq.Assignment(text) != "":
		return nil, kind.Wrong("success", "%s is an assignment; to compare, write ==", jq.Assignment(text))
	case jq.ConstantOperand(text) != "":
		return nil, kind.Wrong("success", "a number or a text always counts as true; write whole comparisons, as in .status == 200 or .status == 409")
	case strings.TrimSpace(text) != "true" && acceptsFailure(x, nil) && acceptsFailure(x, "<h1>Error</h1>") && acceptsFailure(x, map[string]any{"error": "failed"}):
		return nil, kind.Wrong("success", "it accepts a 500 with any body; its input has only .method, .status (a number), .headers and .body")
	}
	_, err = x.Confirms(failureWith(nil))
	if wrong, ok := errors.AsType[jq.NotBoolean](err); ok {
		return nil, kind.Wrong("success", "it %v", wrong)
	}
	return x, nil
}

// failureWith returns the input of the success expression for a 500 with a body.
func failureWith(body any) map[string]any {
	return map[string]any{"method": http.MethodPost, "status": http.StatusInternalServerError, "headers": map[string]any{}, "body": body}
}

// acceptsFailure reports whether an expression accepts a 500 with a body. In jq, null is below every number,
// so a misspelled key is enough for that.
func acceptsFailure(x *jq.Expression, body any) bool {
	accepted, _ := x.Confirms(failureWith(body))
	return accepted
}

// applySuccess lets the success expression correct the result of a response. An expression that
// fails accepts nothing.
func applySuccess(x *jq.Expression, r *dispatch.Result, method string, resp response) {
	headers := map[string]any{}
	for name, values := range resp.Header {
		headers[strings.ToLower(name)] = strings.Join(values, ", ")
	}
	accepted, err := false, resp.broken
	evaluate := func(body any) {
		accepted, err = x.Confirms(map[string]any{"method": method, "status": resp.StatusCode, "headers": headers, "body": body})
	}
	if err == nil {
		switch {
		case len(resp.body) == 0:
			evaluate(nil)
		case len(resp.body) > maxSuccessBody || !json.Valid(resp.body) || jq.Decoded(resp.body, evaluate) != nil:
			evaluate(r.Answer)
		}
	}
	switch wrong, mistyped := errors.AsType[jq.NotBoolean](err); {
	case accepted:
		*r = dispatch.Result{Verdict: dispatch.Delivered, Code: r.Code, Status: statusText(r.Code), Answer: r.Answer}
	case r.Verdict != dispatch.Delivered:
		return
	case resp.broken != nil:
		r.Verdict = dispatch.Failed
		r.Status += ", but its body was cut off: " + network.PlainError(resp.broken).Error()
	case mistyped:
		r.Verdict = dispatch.Failed
		r.Status += ", but the success expression " + wrong.Error()
	case err != nil:
		r.Verdict = dispatch.Failed
		r.Status += ", but the success expression failed"
		r.Answer = err.Error() + "\n" + r.Answer
	default:
		r.Verdict = dispatch.Failed
		r.Status += ", which the success expression does not accept"
	}
}

func statusText(code int) string {
	return strings.TrimSpace(fmt.Sprintf("answered %d %s", code, http.StatusText(code)))
}

// maxRetryAfter limits the delay that Retry-After can ask for.
const maxRetryAfter = 24 * time.Hour

var decimal = regexp.MustCompile(`^\d+(\.\d+)?$`)

// retryAfter reads the Retry-After header, which holds seconds or a date. A date is compared
// with the response's own Date, because the two clocks may differ.
func retryAfter(header http.Header, now time.Time) (time.Duration, bool) {
	value := strings.TrimSpace(header.Get("Retry-After"))
	var seconds float64
	if decimal.MatchString(value) {
		seconds, _ = strconv.ParseFloat(value, 64) // a number that is too large becomes infinity
	} else if at, err := http.ParseTime(value); err == nil {
		if date, err := http.ParseTime(header.Get("Date")); err == nil {
			now = date
		}
		seconds = at.Sub(now).Seconds()
	} else {
		return 0, false
	}
	return time.Duration(math.Ceil(min(max(seconds, kind.MinRetryAfter.Seconds()), maxRetryAfter.Seconds()))) * time.Second, true
}
