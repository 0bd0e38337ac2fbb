package health

import (
	"slices"
	"strings"

	"outlog/internal/health/rules"
)

// A Go program adds checks of its own with node.Node.AddReasons. Their reasons have no kind.

// The component and the symptom of a program's reason that names none.
const (
	defaultOwnComponent = "program"
	defaultOwnSymptom   = "A check of the program fails"
)

// AddOwn adds a reason that a program may have created, and fills in what an alarm needs. Such reasons are one
// problem if their component, symptom and level are equal, so their details are joined.
func (r *Report) AddOwn(reason Reason) {
	if reason.kind != nil {
		r.Add(reason)
		return
	}

	reason = reason.withOwnDefaults()
	i := slices.IndexFunc(r.reasons, func(other Reason) bool {
		return other.kind == nil && other.id() == reason.id() && other.Level() == reason.Level()
	})
	if i < 0 {
		r.Add(reason)
		return
	}
	r.reasons[i].Detail = joinDistinct(r.reasons[i].Detail, reason.Detail)
	r.reasons[i].Advice = joinDistinct(r.reasons[i].Advice, reason.Advice)
}

// AddOwn adds the reasons of a program's checks to those that Gather has stored, and returns all of them.
func (f *Facts) AddOwn(reasons []Reason) []Reason {
	for _, reason := range reasons {
		f.gathered.AddOwn(reason)
	}
	return f.gathered.reasons
}

// joinDistinct appends a text to a list of texts, unless it is empty or listed already.
func joinDistinct(list, text string) string {
	const separator = "; "
	if list == "" {
		return text
	}
	if text == "" || strings.Contains(separator+list+separator, separator+text+separator) {
		return list
	}
	return list + separator + text
}

// shortCauseName returns the name of an incident's cause for people. That of a program's check is its symptom.
func shortCauseName(incident rules.Key, storedName string) string {
	symptom := incident.Name
	if storedName == ownCause(symptom, Degraded).Name || storedName == ownCause(symptom, Critical).Name {
		return symptom
	}
	return storedName
}
