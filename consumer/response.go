package consumer

import "context"

// Response is the response that a Do handler got from its receiver. See Report.
type Response struct {
	// Status is the HTTP status or a command's exit status, or 0 if there is none.
	Status int
	// Text is the response to a call that succeeded; its first 1 KiB is kept. For a call
	// that failed, the handler's error is kept instead.
	Text string
	// Group is the text by which failures are grouped for display. Failures with the same
	// Status form one group if this text differs only in numbers, ids and quoted text.
	// Defaults to the first line of the error.
	Group string
	// Skipped says that the handler has deliberately sent nothing for this event. If the
	// handler returns nil, the event is finished, and Outcomes reports it as skipped.
	//
	// Such a call is not counted as a delivery or against Options.Rate, and does not end a
	// backoff.
	Skipped bool
	// Followers lists the leading events from Following that a successful call has also
	// finished.
	//
	// Deprecated: see Following.
	Followers []Follower
}

// Report records the receiver's response with the current call of a Do handler, so that
// the console and commands can show it. Pass the handler's context, before the handler
// returns. The last report counts. With any other context Report does nothing.
func Report(ctx context.Context, r Response) {
	if call, ok := ctx.Value(callKey{}).(*doCall); ok {
		call.response.Store(&r)
	}
}
