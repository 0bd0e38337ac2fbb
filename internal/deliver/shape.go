package deliver

import (
	"slices"

	"outlog/internal/base/typepattern"
	"outlog/internal/deliver/jq"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/placeholder"
	"outlog/internal/engine/dispatch"
)

// transform filters and rewrites events with a target's jq expressions, and extracts the values
// of its placeholders. Any of the expressions may be nil.
type shape struct {
	when, body, batchBody *jq.Expression

	// fields lists, by event type, the placeholders whose values come from the document.
	fields typepattern.Table[[]string]
}

// Check validates a target without connecting to it. It returns one *kind.SettingError for each
// invalid setting, joined.
func (s Spec) Check() error {
	if err := s.To.Check(); err != nil {
		return err
	}
	if s.Rate.Burst > 0 && s.Rate.PerSecond == 0 {
		return kind.Wrong("burst", "it has no effect without rate; add rate, or remove this key")
	}
	_, err := newShape(s)
	return err
}

// newTransform compiles a target's expressions, and rejects settings that contradict each other.
func newShape(spec Spec) (s shape, err error) {
	if s.when, err = jq.Compile(spec.When); err != nil {
		return s, kind.Wrong("when", "%v", err)
	}
	if s.body, err = jq.Compile(spec.Body); err != nil {
		return s, kind.Wrong("body", "%v", err)
	}
	if s.batchBody, err = jq.Compile(spec.BatchBody); err != nil {
		return s, kind.Wrong("batch_body", "%v", err)
	}

	var varying string
	if to, ok := spec.To.(kind.Templated); ok {
		var byType map[string][]string
		byType, varying = to.Placeholders()
		for pattern, names := range byType {
			byType[pattern] = slices.DeleteFunc(names, func(name string) bool { return !placeholder.InDocument(name) })
		}
		s.fields = typepattern.NewTable(byType)
	}

	switch {
	case s.body != nil && spec.To.Describe(spec.Name).Pulled:
		return s, kind.Wrong("body", "workers always get the document; remove this key")
	case s.batchBody != nil && spec.Batch == 0:
		return s, kind.Wrong("batch_body", "it has no effect without batch; add batch, or use body")
	case varying != "" && spec.Batch > 0:
		return s, kind.Wrong("batch",
			"the events of a batch share one request, so placeholders cannot be filled in; remove batch, or remove %s", varying)
	}
	return s, nil
}

var skipped = dispatch.Result{Verdict: dispatch.Skipped, Status: "skipped, because when does not accept it"}

// expressionFailure returns the result for a failed expression. The error may quote the
// payload, so it goes into Response, which is never logged.
func failed(key string, err error) *dispatch.Result {
	return &dispatch.Result{
		Verdict:    dispatch.Dead,
		Status:     "the " + key + " expression failed",
		Response:   err.Error(),
		Expression: key,
	}
}

// apply returns the transformed event. If the event is skipped or cannot be transformed, it
// returns the delivery's result as notSent instead.
func (s shape) apply(e kind.Event) (_ kind.Event, instead *dispatch.Result) {
	fields, _ := s.fields.Lookup(e.Type)
	if s.when == nil && s.body == nil && len(fields) == 0 {
		return e, nil
	}

	err := jq.Decoded(e.Body, func(document any) {
		instead = s.evaluate(&e, document, fields)
	})
	if err != nil {
		instead = &dispatch.Result{
			Verdict:  dispatch.Dead,
			Status:   "the event cannot be decoded",
			Response: err.Error(),
		}
	}
	if instead != nil {
		return kind.Event{}, instead
	}
	return e, nil
}

// evaluate runs `when` on the decoded document, and then sets the event's placeholder values
// and body. It returns nil if the event should be sent, and otherwise the delivery's result.
func (s shape) evaluate(e *kind.Event, document any, fields []string) (instead *dispatch.Result) {
	if s.when != nil && !e.Unconditional {
		accepted, err := s.when.Accepts(document)
		if err != nil {
			return failed("when", err)
		}
		if !accepted {
			return new(skipped)
		}
	}

	var err error
	if len(fields) > 0 {
		if e.Fields, err = placeholder.Read(document, fields); err != nil {
			return new(kind.Unfilled(err))
		}
	}

	if s.body != nil {
		if e.Body, e.IsText, err = s.body.Body(document); err != nil {
			return failed("body", err)
		}
	}
	return nil
}

// applyToBatch combines events into one request, and runs `batch_body` on it. If the expression
// fails, it returns the attempt's result as notSent instead.
func (s shape) wrap(events []kind.Event) (request kind.Event, instead *dispatch.Result) {
	request = batchOf(events)
	if s.batchBody == nil {
		return request, nil
	}

	var err error
	decodeErr := jq.Decoded(request.Body, func(array any) {
		request.Body, request.IsText, err = s.batchBody.Body(array)
	})
	if decodeErr != nil {
		return kind.Event{}, failed("batch_body", decodeErr)
	}
	if err != nil {
		return kind.Event{}, failed("batch_body", err)
	}
	return request, nil
}

// TryBatchBody runs the target's `batch_body` on a batch of count copies of an event. It
// returns the resulting body, and whether the expression failed. The body is nil if the target
// would not send the event.
func (s Spec) TryBatchBody(e kind.Event, times int) (body []byte, fails bool) {
	shape, err := newShape(s)
	if err != nil {
		return nil, false
	}
	e, instead := shape.apply(e)
	if instead != nil {
		return nil, false
	}

	e, instead = shape.wrap(slices.Repeat([]kind.Event{e}, times))
	return e.Body, instead != nil
}
