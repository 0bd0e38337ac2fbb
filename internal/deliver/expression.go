package deliver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/itchyny/gojq"
	"golang.org/x/sync/semaphore"

	"outlog/internal/deliver/kind"
	"outlog/internal/engine/dispatch"
)

// expression is a compiled jq expression over the document of an event. It has no access to
// the environment, files or other inputs, because no option of the compiler gives it any.
type expression struct {
	code      *gojq.Code
	timeLimit time.Duration
}

// Limits of one evaluation. The limit on steps is the one that ends a loop, because it does
// not depend on how busy the machine is. The time limit covers steps that are slow by themselves.
const (
	maxSteps          = 10_000_000
	maxExpressionTime = 10 * time.Second
	maxBodyBytes      = 8 << 20
)

var (
	errSteps    = errors.New("the expression needs more than 10 million steps")
	errTooLarge = errors.New("the result is larger than 8 MiB")
)

// CheckExpression returns an error if text is not a jq expression that outlog can evaluate.
func CheckExpression(text string) error {
	_, err := compile(text)
	return err
}

// compile returns nil for an empty text.
func compile(text string) (*expression, error) {
	if text == "" {
		return nil, nil
	}
	query, err := gojq.Parse(text)
	if syntax, ok := errors.AsType[*gojq.ParseError](err); ok {
		err = fmt.Errorf("%w at byte %d", err, max(syntax.Offset-len(syntax.Token), 0)+1)
	}
	var code *gojq.Code
	if err == nil {
		code, err = gojq.Compile(guarded(query), guardFunctions...)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid jq expression: %w", err)
	}
	return &expression{code, maxExpressionTime}, nil
}

// budget is a context that ends after maxSteps, or when too much memory is used. gojq calls Done once before each step.
type budget struct {
	context.Context
	cancel context.CancelCauseFunc
	steps  int
	heap   heapWatch
}

func (b *budget) Done() <-chan struct{} {
	if b.steps++; b.steps == maxSteps {
		b.cancel(errSteps)
	} else if b.steps%heapEvery == 0 && b.heap.exceeded() {
		b.cancel(errMemory)
	}
	return b.Context.Done()
}

// each calls more with each result, until it returns false.
func (x *expression) each(input any, more func(any) bool) error {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	defer time.AfterFunc(x.timeLimit, func() { cancel(fmt.Errorf("the expression takes longer than %s", x.timeLimit)) }).Stop()
	results := x.code.RunWithContext(&budget{Context: ctx, cancel: cancel}, input)
	for {
		v, ok := results.Next()
		if err, failed := v.(error); failed {
			if cause := context.Cause(ctx); cause != nil {
				return cause
			}
			return err
		}
		if !ok || !more(v) {
			return nil
		}
	}
}

// accepts reports whether any result is neither false nor null.
func (x *expression) accepts(input any) (accepted bool, err error) {
	err = x.each(input, func(v any) bool {
		accepted = v != nil && v != false
		return !accepted
	})
	return accepted, err
}

// body returns the only result: a string as it is, and any other value as JSON.
func (x *expression) body(input any) (body []byte, isText bool, err error) {
	var results []any
	err = x.each(input, func(v any) bool {
		results = append(results, v)
		return len(results) < 2
	})
	switch {
	case err != nil:
		return nil, false, err
	case len(results) == 0:
		return nil, false, errors.New("it must yield one value, but yields none; use when to skip events")
	case len(results) > 1:
		return nil, false, errors.New("it must yield one value, but yields several; put [ ] around it to send a list")
	case remaining(results[0], maxBodyBytes) < 0:
		return nil, false, errTooLarge
	}
	if text, ok := results[0].(string); ok {
		return []byte(text), true, nil
	}
	if body, err = gojq.Marshal(results[0]); len(body) > maxBodyBytes {
		return nil, false, errTooLarge
	}
	return body, false, err
}

// remaining subtracts the least size that v can have as JSON from limit, and stops below zero.
// A value that repeats its parts is small in memory, but may be too large to encode.
func remaining(v any, limit int) int {
	switch v := v.(type) {
	case string:
		return limit - len(v)
	case []any:
		for i := 0; i < len(v) && limit >= 0; i++ {
			limit = remaining(v[i], limit-1)
		}
	case map[string]any:
		for key, member := range v {
			if limit < 0 {
				break
			}
			limit = remaining(member, limit-len(key)-1)
		}
	}
	return limit
}

// decodeDocument returns the input of an expression.
func decodeDocument(text []byte) (input any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // large integers stay exact
	err = decoder.Decode(&input)
	return input, err
}

// shape holds a target's when and body. Either may be nil.
type shape struct{ when, body *expression }

func newShape(s Spec) (shape, error) {
	when, err := compile(s.When)
	if err != nil {
		return shape{}, kind.Wrong("when", "%v", err)
	}
	body, err := compile(s.Body)
	if err != nil {
		return shape{}, kind.Wrong("body", "%v", err)
	}
	if body != nil && s.To.Describe(s.Name).Pulled {
		return shape{}, kind.Wrong("body", "workers always get the document; remove this key")
	}
	return shape{when, body}, nil
}

var skipped = dispatch.Result{Verdict: dispatch.Skipped, Status: "skipped, because when does not accept it"}

// decodedBytes bounds the documents that the expressions of all targets work on at once, unless that
// is one. A decoded document takes up to 50 times its size.
const decodedBytes = 1 << 20

var decoding = semaphore.NewWeighted(decodedBytes)

// apply returns the event to send, or else the result of a delivery that sends nothing. The
// error of an expression may quote the payload, so it goes into Answer, which is never logged.
func (s shape) apply(e kind.Event) (kind.Event, *dispatch.Result) {
	if s.when == nil && s.body == nil {
		return e, nil
	}
	failed := func(key string, err error) (kind.Event, *dispatch.Result) {
		return kind.Event{}, &dispatch.Result{Verdict: dispatch.Invalid, Status: "the " + key + " expression failed", Answer: err.Error()}
	}
	weight := min(int64(len(e.Body)), decodedBytes)
	_ = decoding.Acquire(context.Background(), weight) // it fails only when its context ends
	defer decoding.Release(weight)
	input, err := decodeDocument(e.Body)
	if err != nil {
		return kind.Event{}, &dispatch.Result{Verdict: dispatch.Invalid, Status: "the event cannot be decoded for when and body", Answer: err.Error()}
	}
	if s.when != nil && !e.Unconditional {
		if accepted, err := s.when.accepts(input); err != nil {
			return failed("when", err)
		} else if !accepted {
			return kind.Event{}, new(skipped)
		}
	}
	if s.body != nil {
		if e.Body, e.IsText, err = s.body.body(input); err != nil {
			return failed("body", err)
		}
	}
	return e, nil
}
