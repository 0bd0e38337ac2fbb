package check

import (
	"encoding/json"
	"fmt"

	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
)

// tryBatchBodies returns a warning for each target whose batch_body fails.
func tryBatchBodies(targets []deliver.Spec, samples ...sample) (warnings []string) {
	for _, t := range targets {
		if t.BatchBody == "" {
			continue
		}
		if doubt := tryBatchBody(t, samples); doubt != "" {
			warnings = append(warnings, fmt.Sprintf("deliver.%s.batch_body: %s", t.Name, doubt))
		}
	}
	return warnings
}

// tryBatchBody tries batches of one event and of two. A test event lacks the fields of a real one,
// so its failure alone says nothing.
func tryBatchBody(t deliver.Spec, samples []sample) (doubt string) {
	e, isReal := firstEvent(t, samples)
	if !isReal {
		e, _ = deliver.Trial(deliver.TrialType, nil) // the default payload always encodes
	}
	alone := t.BatchBodyFails(e, 1)
	if alone && isReal {
		return "it fails for a recent event; its input is an array, and `outlog send-test NAME --payload JSON` shows the error"
	}
	if !alone && t.BatchBodyFails(e, min(2, t.Batch)) {
		return `it fails for two events, so each would be sent alone; it must yield one value, as map(tojson + "\n") | add does`
	}
	return ""
}

// firstEvent returns the first event of the samples that has one of the target's types.
func firstEvent(t deliver.Spec, samples []sample) (e kind.Event, found bool) {
	for _, events := range samples {
		for document := range events(typepattern.Matcher(t.Types...)) {
			body, err := json.Marshal(document)
			return kind.Event{Type: document.Type, Body: body}, err == nil
		}
	}
	return e, false
}
