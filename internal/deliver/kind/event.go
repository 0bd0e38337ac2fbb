package kind

import "encoding/json"

// Event is an event as it is passed to a target.
type Event struct {
	ID                         string // ULID, the same at each attempt
	Type                       string
	AggregateType, AggregateID string
	Body                       []byte // the document without a newline, or the result of the target's body expression
	// IsText is true if Body is a string that the body expression has yielded.
	IsText bool
	// Fields has the values of the target's placeholders in the payload, by their names.
	Fields map[string]string
	// Attempts is how many attempts of the event have failed so far.
	Attempts int
	// Test is true for an event that is in no log, and must leave no state at a broker.
	Test bool
	// Unconditional is true for a test event, which is sent whatever the target's when says.
	Unconditional bool
}

// ContentType returns the media type of Body.
func (e Event) ContentType() string {
	if e.IsText && !json.Valid(e.Body) {
		return "text/plain; charset=utf-8"
	}
	return "application/json"
}
