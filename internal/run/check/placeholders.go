package check

import (
	"encoding/json"
	"fmt"
	"time"

	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
)

// maxPlaceholderTrials is the number of a target's latest events for which its placeholders are filled in.
const maxPlaceholderTrials = 200

// dryRunPlaceholders warns of each webhook whose placeholders cannot be filled in for one of its latest events.
func dryRunPlaceholders(targets []deliver.Spec, samples []eventSample) (warnings []string) {
	for _, target := range targets {
		deadline := time.Now().Add(dryRunTimeout / time.Duration(len(targets)))
		if problem := findPlaceholderProblem(target, samples, deadline); problem != "" {
			warnings = append(warnings, fmt.Sprintf("deliver.%s: a recent event would be dead, because %s", target.Name, problem))
		}
	}
	return warnings
}

// findPlaceholderProblem returns the first reason why a placeholder cannot be filled in, or "".
func findPlaceholderProblem(target deliver.Spec, samples []eventSample, deadline time.Time) string {
	try := target.PlaceholderTrial()
	if try == nil {
		return ""
	}

	tried := 0
	for _, events := range samples {
		for e := range events(typepattern.Matcher(target.Types...)) {
			tried++
			if tried > maxPlaceholderTrials || time.Now().After(deadline) {
				return ""
			}

			body, err := json.Marshal(e)
			if err != nil {
				continue
			}
			// A waiting row has no id yet, and no id can spoil a URL.
			event := kind.Event{ID: "id", Type: e.Type, AggregateType: e.AggregateType, AggregateID: e.AggregateID, Body: body}
			if problem := try(event); problem != "" {
				return problem
			}
		}
	}
	return ""
}
