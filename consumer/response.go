package consumer

import "context"

// Response is what the receiver of an external effect answered.
type Response struct {
	// Status is the HTTP status or a command's exit status, or 0 if there is none.
	Status int
	// Text is the response to a call that succeeded; its first 1 KiB is kept. For a call
	// that failed, the handler's error is kept instead.
	Text string
	// Group says which failures belong together. Failures with the same Status form one
	// group if this text differs only in numbers, ids and quoted text. If it is empty,
	// the first line of the error is used.
	Group string
	// Skipped says that the handler has sent nothing, because the event is not meant for the
	// receiver. If the handler returns nil, the event is finished, but the call proves nothing
	// about the receiver: it ends no back-off, counts as no delivery, and does not use up
	// Options.Rate. Outcomes reports the event as skipped.
	Skipped bool
	// Followers are the first events of Following, if a successful call has finished them too.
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
