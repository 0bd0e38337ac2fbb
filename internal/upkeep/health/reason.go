// Package health decides whether a log and the node that owns it are healthy. ReadCursors and
// ReadHistory read the stored state, and Evaluate turns Facts into Reasons. GET /readyz, `outlog
// status`, `outlog doctor`, the pages, the metrics, notifications and the service's log all show
// these reasons, in the same words. Level says how urgent they are, and stall.go has the rule for
// targets and consumers.
//
// A reason reports the part that causes the trouble. Parts that only wait for it have no reason
// of their own: while the database refuses writes, no target is reported as stalled.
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
	// Component is database, disk, stream, broker, relay, mirror, pruning, node,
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

	hung      bool   // outlog itself makes no progress
	anonymous string // Detail without its aggregate id; "" if it has none
}

// String returns the reason as a sentence. The component comes first, unless the detail begins
// with the name of its target or consumer.
func (r Reason) String() string {
	if name, ok := strings.CutPrefix(r.Component, consumerPrefix); ok && strings.HasPrefix(r.Detail, name+" ") {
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

// reasons is a list that is being made.
type reasons []Reason

// notReady adds a problem for which events or writes stand still.
func (l *reasons) notReady(component, symptom string, since time.Time, detail, advice string) {
	*l = append(*l, Reason{Component: component, Symptom: symptom, Severity: Problem, NotReady: true, Since: timeOrNil(since), Detail: detail, Advice: advice})
}

// hang adds a problem that shows that outlog itself makes no progress.
func (l *reasons) hang(component, symptom string, since time.Time, detail, advice string) {
	l.notReady(component, symptom, since, detail, advice)
	(*l)[len(*l)-1].hung = true
}

// Hung returns a reason for a part of outlog that has made no progress since a time.
func Hung(component, symptom string, since time.Time, detail, advice string) Reason {
	var l reasons
	l.hang(component, symptom, since, detail, advice)
	return l[0]
}

// add adds a reason with which events go on.
func (l *reasons) add(component, symptom, severity string, since time.Time, detail, advice string) {
	*l = append(*l, Reason{Component: component, Symptom: symptom, Severity: severity, Since: timeOrNil(since), Detail: detail, Advice: advice})
}

// has reports whether a component has a reason already.
func (l reasons) has(component string) bool {
	return slices.ContainsFunc(l, func(r Reason) bool { return r.Component == component })
}

// stops reports whether a component has a reason that makes the node not ready.
func (l reasons) stops(component string) bool {
	return slices.ContainsFunc(l, func(r Reason) bool { return r.Component == component && r.NotReady })
}

// Sort puts reasons that stop events first, then others that need attention. Of several reasons
// with the same component and symptom it keeps the first.
func Sort(l []Reason) []Reason {
	rank := func(r Reason) int {
		switch {
		case r.NotReady:
			return 0
		case r.Level() == Degraded:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(l, func(a, b Reason) int { return cmp.Compare(rank(a), rank(b)) })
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
