package health

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Severities of a reason.
const (
	Problem = "problem" // An operator must act, unless the cause ends by itself.
	Warning = "warning" // An operator should know about it.
)

// Reason is one problem or warning.
type Reason struct {
	// Symptom names the kind of problem, in words that stay the same between releases.
	Symptom string `json:"symptom"`
	// Severity is "problem" or "warning".
	Severity string `json:"severity"`
	// Detail is a sentence that says what is wrong with the component.
	Detail string `json:"detail"`
	// Advice says what to do, and includes the command if there is one.
	Advice string `json:"advice"`
	// Component is the stage that has the problem: database, disk, stream, broker, relay, mirror,
	// pruning, node, directory, clock, settings, or "consumer" and its name.
	Component string `json:"component"`
	// Since is when the condition began, or nil if that is not known.
	Since *time.Time `json:"since"`
	// NotReady says that writes fail, or that a whole target or source is stalled. GET /readyz
	// then answers 503.
	NotReady bool `json:"not_ready"`
	// Lasting marks a warning that needs attention like a problem, because it has lasted or will
	// last. Failing deliveries get it after five minutes.
	Lasting bool `json:"lasting,omitempty"`

	kind           *Kind  // nil if another program has created the reason
	redactedDetail string // Detail without the aggregate id, or "" if Detail has none
	response       string // See ResponseOf.
}

// ResponseOf returns the receiver's response for the event that a reason mentions, or "". The
// response must not be logged.
func ResponseOf(r Reason) string { return r.response }

// String returns the reason as a sentence. The component comes first, unless the detail begins
// with the name of its target or consumer.
func (r Reason) String() string {
	if name, ok := ConsumerName(r.Component); ok && strings.HasPrefix(r.Detail, name+" ") {
		return r.Detail
	}
	return r.Component + ": " + r.Detail
}

// NotReadyMessages returns a sentence for each reason that makes the node not ready.
func NotReadyMessages(reasons []Reason) []string {
	var messages []string
	for _, r := range reasons {
		if r.NotReady {
			messages = append(messages, r.String())
		}
	}
	return messages
}

// refusesNewEvents reports whether the reason is a problem of the storage that stops appends.
func (r Reason) refusesNewEvents() bool {
	isStorage := r.Component == DatabaseStage || r.Component == DiskStage
	return isStorage && r.NotReady && r.Symptom != SymptomWALGrows && r.Symptom != SymptomDamaged
}

// blocksDeliveries reports whether the results of deliveries cannot be stored either. A disk that
// only fills still has space for those.
func (r Reason) blocksDeliveries() bool {
	return r.refusesNewEvents() && r.Symptom != SymptomDiskFilling
}

// reasonID identifies a reason across checks.
type reasonID struct{ component, symptom string }

func (r Reason) id() reasonID { return reasonID{r.Component, r.Symptom} }

// SortAndDeduplicate sorts reasons in place, with the worst level first. Of several reasons with
// the same component and symptom, it keeps only the first.
func SortAndDeduplicate(reasons []Reason) []Reason {
	slices.SortStableFunc(reasons, func(a, b Reason) int { return cmp.Compare(b.Level(), a.Level()) })

	seen := map[reasonID]bool{}
	return slices.DeleteFunc(reasons, func(r Reason) bool {
		isDuplicate := seen[r.id()]
		seen[r.id()] = true
		return isDuplicate
	})
}

func timeOrNil(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	t = t.UTC()
	return &t
}

func timeOrZero(t *time.Time) time.Time {
	if t == nil {
		return time.Time{}
	}
	return *t
}
