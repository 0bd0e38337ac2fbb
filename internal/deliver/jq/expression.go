// Package jq evaluates the jq expressions that users write, within limits of steps, time and memory. It also
// finds likely mistakes in them.
package jq

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/itchyny/gojq"
	"golang.org/x/sync/semaphore"
)

// Expression is a compiled jq expression. It has no access to
// the environment, files or other inputs, because no option of the compiler gives it any.
type Expression struct {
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

// Compile returns nil for an empty text.
func Compile(text string) (*Expression, error) {
	if text == "" {
		return nil, nil
	}
	query, err := parse(text)
	if syntax, ok := errors.AsType[*gojq.ParseError](err); ok {
		err = fmt.Errorf("%w at byte %d", err, max(syntax.Offset-len(syntax.Token), 0)+1)
	}
	var code *gojq.Code
	if err == nil {
		code, err = gojq.Compile(withDates(guarded(query)), guardFunctions...)
	}
	if err != nil {
		return nil, fmt.Errorf("invalid jq expression: %w", err)
	}
	return &Expression{code, maxExpressionTime}, nil
}

// budget is a context that ends after maxSteps, or when too much memory is used. gojq calls Done once before each step.
type budget struct {
	context.Context
	cancel context.CancelCauseFunc
	steps  int
	heap   heapWatch
}

func (b *budget) Done() <-chan struct{} {
	b.steps++
	if b.steps == maxSteps {
		b.cancel(errSteps)
	} else if b.steps%heapEvery == 0 && b.heap.exceeded() {
		b.cancel(errMemory)
	}
	return b.Context.Done()
}

// each calls more with each result, until it returns false.
func (x *Expression) each(input any, more func(any) bool) error {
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

// Accepts reports whether any result is neither false nor null.
func (x *Expression) Accepts(input any) (accepted bool, err error) {
	err = x.each(input, func(v any) bool {
		accepted = v != nil && v != false
		return !accepted
	})
	return accepted, err
}

// NotBoolean is the error of Confirms for a result of another type, such as "an array".
type NotBoolean string

func (t NotBoolean) Error() string {
	advice := "write a comparison"
	if t == "an array" {
		advice = "end it with `| all`"
	}
	return "yields " + string(t) + " instead of true or false; " + advice
}

// Confirms reports whether there is a result, and each is true. null counts as false, and any other
// type is a NotBoolean, because values that jq calls true can mean no, such as [false], "false" and 0.
func (x *Expression) Confirms(input any) (confirmed bool, err error) {
	var wrong error
	err = x.each(input, func(v any) bool {
		switch name := gojq.TypeOf(v); name {
		case "array", "object":
			wrong = NotBoolean("an " + name)
		case "number", "string":
			wrong = NotBoolean("a " + name)
		}
		confirmed = v == true
		return confirmed
	})
	err = errors.Join(err, wrong)
	return confirmed && err == nil, err
}

// First returns the results, but no more than n.
func (x *Expression) First(n int, input any) (results []any, err error) {
	err = x.each(input, func(v any) bool {
		results = append(results, v)
		return len(results) < n
	})
	return results, err
}

// Body returns the only result: a string as it is, and any other value as JSON.
func (x *Expression) Body(input any) (body []byte, isText bool, err error) {
	results, err := x.First(2, input)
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

// decode returns the input of an expression.
func decode(text []byte) (input any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber() // large integers stay exact
	err = decoder.Decode(&input)
	return input, err
}

// decodedBytes bounds the documents that all expressions work on at once, unless that is one. A decoded
// document takes up to 50 times its size.
const decodedBytes = 1 << 20

var decoding = semaphore.NewWeighted(decodedBytes)

// Decoded calls use with a JSON text as the input of expressions. use must not keep it, and must not call
// Decoded. The error is that of invalid JSON.
func Decoded(text []byte, use func(input any)) error {
	weight := min(int64(len(text)), decodedBytes)
	_ = decoding.Acquire(context.Background(), weight) // it fails only when its context ends
	defer decoding.Release(weight)
	input, err := decode(text)
	if err == nil {
		use(input)
	}
	return err
}
