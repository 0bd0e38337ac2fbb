package jq

import (
	"errors"
	"runtime"
	"runtime/metrics"
	"slices"

	"github.com/itchyny/gojq"
)

// gojq has no memory limit, and Go ends the process when it runs out of memory. So an
// evaluation checks the heap between its steps. Operations that can allocate a lot in a single
// step are guarded by a check of their operands.

const (
	maxExpressionBytes = 48 << 20
	// heapCheckSteps is the number of steps between two checks of the heap. A value cannot double
	// in size in fewer steps.
	heapCheckSteps = 4
	// maxIndex is the highest position in an array that an expression may assign to.
	maxIndex = 1_000_000
)

var errTooMuchMemory = errors.New("the expression needs more than 48 MiB of memory")

// heapMonitor detects that the heap has grown by maxExpressionBytes during an evaluation.
type heapMonitor struct {
	sample      [1]metrics.Sample
	baseline    uint64 // the size of the heap at the first check
	gcThreshold uint64 // A larger heap triggers a garbage collection.
}

func (h *heapMonitor) heapBytes() uint64 {
	h.sample[0].Name = "/memory/classes/heap/objects:bytes"
	metrics.Read(h.sample[:])
	return h.sample[0].Value.Uint64()
}

// isOverLimit reports whether the heap has grown too much since the first call.
func (h *heapMonitor) isOverLimit() bool {
	size := h.heapBytes()
	if h.baseline == 0 {
		h.baseline, h.gcThreshold = size, size+maxExpressionBytes
	}
	if size <= h.gcThreshold {
		return false
	}

	// The growth may be garbage, so collect it and measure again. Raising the threshold avoids a
	// collection at every check while the heap is near the limit.
	runtime.GC()
	size = h.heapBytes()
	h.gcThreshold = max(h.gcThreshold, size+maxExpressionBytes/4)
	return size > h.baseline+maxExpressionBytes
}

// guardsSource redefines the built-in functions that can turn a small value into a huge one, so
// that they check their input first.
const guardsSource = `
def _sum: add; def add: _fits | _sum; def add(f): [f] | add;
def _flatten: flatten; def flatten: _fits | _flatten;
def _flatten($depth): flatten($depth); def flatten($depth): _fits | _flatten($depth);
def _join($s): join($s); def join($s): _repeats($s; length) | _fits | _join($s);
def _tojson: tojson; def tojson: _fits | _tojson;
def _tostring: tostring; def tostring: _fits | _tostring;
def _format($name): format($name); def format($name): _fits | _format($name);
def _put($path; $v): setpath($path; $v); def setpath($path; $v): _put($path | _indexes; $v);
def _times(l; r): r as $r | l as $l | _repeats($l; $r) | _repeats($r; $l) | $l * $r;
def _scale(path; r): r as $r | path |= _times(.; $r);
.`

var guardDefs = lazyDefinitions(guardsSource)

// guardFunctions are the checks that guardsSource calls. Each returns its input or errTooLarge.
var guardFunctions = []gojq.CompilerOption{
	// _fits checks the size that its input would have as JSON.
	gojq.WithFunction("_fits", 0, 0, func(v any, _ []any) any {
		return failIf(bytesLeftAfter(v, maxBodyBytes) < 0, v)
	}),

	// _repeats(text; count) checks the size of text repeated count times.
	gojq.WithFunction("_repeats", 2, 2, func(v any, args []any) any {
		text, _ := args[0].(string)
		return failIf(text != "" && isNumberAbove(args[1], maxBodyBytes/len(text)), v)
	}),

	// _indexes checks an array index, or all indexes in a path.
	gojq.WithFunction("_indexes", 0, 0, func(v any, _ []any) any {
		path, _ := v.([]any)
		for _, index := range append(slices.Clip(path), v) {
			if isNumberAbove(index, maxIndex) {
				return errTooLarge
			}
		}
		return v
	}),
}

func failIf(tooLarge bool, v any) any {
	if tooLarge {
		return errTooLarge
	}
	return v
}

// isNumberAbove reports whether v is a number greater than limit. jq sorts strings directly
// after numbers, so comparing with "" excludes all other types.
func isNumberAbove(v any, limit int) bool {
	return gojq.Compare(v, limit) > 0 && gojq.Compare(v, "") < 0
}

// withMemoryGuards rewrites query so that it fails instead of allocating too much memory in one
// step. Its results are otherwise the same.
func withMemoryGuards(query *gojq.Query) *gojq.Query {
	guardOperators(query, false)
	query.FuncDefs = slices.Concat(guardDefs(), query.FuncDefs)
	return query
}

// guardOperators adds size checks to the operators in node and below it. inAssignmentTarget is
// true on the left side of an assignment.
func guardOperators(node any, inAssignmentTarget bool) {
	query, isQuery := node.(*gojq.Query)
	eachChild(node, func(child any) {
		isTarget := isQuery && isAssignment(query) && child == any(query.Left)
		guardOperators(child, inAssignmentTarget || isTarget)
	})

	// Assigning to .[n] grows an array to n elements.
	index, isIndex := node.(*gojq.Index)
	selectsElement := isIndex && index.Start != nil && !index.IsSlice
	if selectsElement && inAssignmentTarget {
		index.Start = &gojq.Query{Left: index.Start, Op: gojq.OpPipe, Right: &gojq.Query{Term: callTerm("_indexes")}}
	}

	guardFormats(node)

	// Multiplying a string repeats it.
	if isQuery {
		switch query.Op {
		case gojq.OpMul:
			*query = gojq.Query{FuncDefs: query.FuncDefs, Term: callTerm("_times", query.Left, query.Right)}
		case gojq.OpUpdateMul:
			*query = gojq.Query{FuncDefs: query.FuncDefs, Term: callTerm("_scale", query.Left, query.Right)}
		}
	}
}

// guardFormats checks the input of a format such as @csv, and of each interpolation in a string. Those call
// gojq's own functions, which cannot be redefined.
func guardFormats(node any) {
	switch node := node.(type) {
	case *gojq.Term:
		if node.Type == gojq.TermTypeFormat && node.Str == nil {
			guarded := pipeTerm(callTerm("_fits"), &gojq.Term{Type: gojq.TermTypeFormat, Format: node.Format})
			guarded.SuffixList = node.SuffixList
			*node = *guarded
		}
	case *gojq.String:
		for _, part := range node.Queries {
			if part.Term.Str == nil {
				part.Term = pipeTerm(part.Term, callTerm("_fits"))
			}
		}
	}
}
