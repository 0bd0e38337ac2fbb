package health

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Severities of a reason.
const (
	Problem = "problem" // a person has to act, or the cause has to end
	Warning = "warning" // a person should know
)

// Reason is one problem or warning.
type Reason struct {
	// Symptom is a heading on the manual's troubleshooting page.
	Symptom string `json:"symptom"`
	// Severity is "problem" or "warning".
	Severity string `json:"severity"`
	// Detail is a sentence that says what is wrong with the component.
	Detail string `json:"detail"`
	// Advice says what to do, and includes the command if there is one.
	Advice string `json:"advice"`
	// Component is the stage that has the trouble: database, disk, stream, broker, relay, mirror, pruning, node,
	// directory, clock, settings, or "consumer" and its name.
	Component string `json:"component"`
	// Since is when the condition began, or nil if that is not known.
	Since *time.Time `json:"since"`
	// NotReady says that writes fail, or that a whole target or source is stalled. GET /readyz
	// then answers 503.
	NotReady bool `json:"not_ready"`
	// Lasting marks a warning that needs attention like a problem, because it has lasted or will
	// last. Failing deliveries get it after five minutes.
	Lasting bool `json:"lasting,omitempty"`

	kind      *Kind  // nil if another program has made the reason
	anonymous string // Detail without its aggregate id; "" if it has none
	response  string // see ResponseOf
}

// ResponseOf returns what the receiver said about the event of a reason, or "". It must not be logged.
func ResponseOf(r Reason) string { return r.response }

// String returns the reason as a sentence. The component comes first, unless the detail begins
// with the name of its target or consumer.
func (r Reason) String() string {
	if name, ok := ConsumerOf(r.Component); ok && strings.HasPrefix(r.Detail, name+" ") {
		return r.Detail
	}
	return r.Component + ": " + r.Detail
}

// Sentences are those of the reasons for which a node is not ready.
func Sentences(list []Reason) []string {
	var s []string
	for _, r := range list {
		if r.NotReady {
			s = append(s, r.String())
		}
	}
	return s
}

// key identifies a reason across checks.
type key struct{ component, symptom string }

func (r Reason) key() key { return key{r.Component, r.Symptom} }

// Sort puts reasons that stop events first, then others that need attention. Of several reasons
// with the same component and symptom it keeps the first.
func Sort(l []Reason) []Reason {
	slices.SortStableFunc(l, func(a, b Reason) int { return cmp.Compare(b.Level(), a.Level()) })
	seen := map[key]bool{}
	return slices.DeleteFunc(l, func(r Reason) bool {
		again := seen[r.key()]
		seen[r.key()] = true
		return again
	})
}

func timeOrNil(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	t = t.UTC()
	return &t
}
