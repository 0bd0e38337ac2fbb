package check

import (
	"bytes"
	"encoding/json"
	"fmt"

	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
)

// dryRunBatchBodies returns a warning for each target whose batch_body fails, or drops events.
func dryRunBatchBodies(targets []deliver.Spec, samples ...eventSample) (warnings []string) {
	for _, target := range targets {
		if target.BatchBody == "" {
			continue
		}
		if warning := dryRunBatchBody(target, samples); warning != "" {
			warnings = append(warnings, fmt.Sprintf("deliver.%s.batch_body: %s", target.Name, warning))
		}
	}
	return warnings
}

// dryRunBatchBody returns a warning if a target's `batch_body` expression fails or drops events,
// and "" otherwise. It tries a batch of one event, and a batch that has the same event twice.
//
// If the samples have no event for the target, it uses a made-up test event.
func dryRunBatchBody(target deliver.Spec, samples []eventSample) (warning string) {
	event, isReal := firstEvent(target, samples)
	if !isReal {
		event, _ = deliver.NewTestEvent(deliver.DefaultTestEventType, nil) // The default payload always encodes.
	}

	bodyOfOne, failsForOne := target.TryBatchBody(event, 1)
	bodyOfTwo, failsForTwo := target.TryBatchBody(event, 2)
	ignoresSecondEvent := bodyOfOne != nil && bytes.Equal(bodyOfOne, bodyOfTwo)
	// An expression may filter out the test event on purpose, and then both bodies are equal too.
	isConclusive := isReal || bytes.Contains(bodyOfOne, []byte(event.ID))

	switch {
	case failsForOne && isReal:
		return "it fails for a recent event; its input is an array, " +
			"and `outlog send-test NAME --payload JSON` shows the error"
	case failsForOne:
		return "" // The test event may just lack the fields of a real event.
	case target.Batch < 2:
		return "" // The target never sends two events together.
	case failsForTwo:
		return `it fails for two events, so each would be sent alone; ` +
			`it must yield one value, as map(tojson + "\n") | add does`
	case ignoresSecondEvent && isConclusive:
		return "it yields the same body for one event as for two copies of that event; " +
			"the events that it leaves out of a batch would count as delivered"
	}
	return ""
}

// firstEvent returns the first event of the samples that has one of the target's types.
func firstEvent(t deliver.Spec, samples []eventSample) (e kind.Event, found bool) {
	for _, events := range samples {
		for document := range events(typepattern.Matcher(t.Types...)) {
			body, err := json.Marshal(document)
			return kind.Event{Type: document.Type, Body: body}, err == nil
		}
	}
	return e, false
}
