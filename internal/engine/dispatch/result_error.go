package dispatch

import "context"

// ErrorOfResult returns the error with which a handler passes on the result of a request that it has made with
// ctx. It is nil for a success. It drops the request, because a handler may have put personal data into the URL.
func ErrorOfResult(ctx context.Context, r Result) error {
	if r.OK() {
		return nil
	}

	err := &resultError{status: r.Status, response: r.Response}
	if hasResponse := r.Code != 0; !hasResponse {
		err.cause = ctx.Err()
	}
	return WithVerdict(err, r.Verdict, r.After)
}

// resultError keeps a response out of the error's text, which is logged and sent in alarms.
type resultError struct {
	status, response string
	cause            error // It is nil unless the handler's context has ended the request.
}

func (e *resultError) Error() string { return e.status }
func (e *resultError) Unwrap() error { return e.cause }
