package jq

import (
	"cmp"
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/itchyny/gojq"

	"outlog/internal/deliver/document"
)

// A dry run finds two common mistakes in a `when` expression: a misspelled key, and a
// comparison of a string with a number. It evaluates an instrumented copy of the expression on
// real events, and records each key lookup and each comparison. It sees only what the
// expression really evaluates, so guards such as select, has, tonumber or `.type == "A" and`
// need no special rules.

// DryRunResult summarizes how a `when` expression treats a sample of events.
type WhenTrial struct {
	Tried  int64 `json:"tried"`
	Passed int64 `json:"passed"`
	Failed int64 `json:"failed"` // The expression raised an error, which makes a delivery dead.

	// Warnings describe likely mistakes in the expression. They contain no values and no counts, so
	// they stay the same as events arrive.
	Doubts []string `json:"-"`
}

// Limits of a dry run.
const (
	maxTrialEvents = 1000
	maxTrialBytes  = 32 << 20

	// minEventsForWarning is how many events must lack a path, or be skipped, to cause a warning.
	manyEvents = 20
)

// DryRunWhen evaluates a `when` expression for up to 1,000 events or 32 MiB of events. It stops
// early at the deadline.
func TryWhen(when string, events iter.Seq[document.Event], deadline time.Time) (WhenTrial, error) {
	query, err := parse(when)
	if err != nil {
		return WhenTrial{}, err
	}

	t := &trial{deadline: deadline}
	t.instrument(query, false)
	if t.code, err = gojq.Compile(withDates(query), t.functions...); err != nil {
		return WhenTrial{}, err
	}

	size := 0
	for e := range events {
		document, documentSize, err := toInput(e)
		size += documentSize
		if err == nil { // An event that cannot be encoded is left out.
			if inTime := t.try(document); !inTime {
				break
			}
		}
		if t.Tried == maxTrialEvents || size >= maxTrialBytes {
			break
		}
	}

	t.Doubts = t.findings()
	return t.WhenTrial, nil
}

// toInput converts an event to the input of an expression. It also returns its size as JSON.
func toInput(event document.Event) (input any, size int, err error) {
	text, err := json.Marshal(event)
	if err != nil {
		return nil, 0, err
	}
	input, err = decode(text)
	return input, len(text), err
}

// dryRun is an instrumented expression, with the observations of its evaluations so far.
type trial struct {
	WhenTrial
	deadline    time.Time
	code        *gojq.Code
	functions   []gojq.CompilerOption
	reads       []*keyRead
	comparisons []*comparison

	// forcingResults is true while canChangeResult evaluates an event again.
	assuming bool
}

// keyLookup holds the observations of one place in the expression that looks up a constant key.
type keyRead struct {
	path    string
	keys    []string // It is nil unless the whole path consists of constant keys.
	found   bool     // At least one event has the key.
	missing int64

	// lastMissingEvent is the number, from 1, of the last event that lacked the key. It ensures
	// that each event is counted only once.
	lastSeen int64
}

// comparison holds the observations of one comparison operator in the expression.
type comparison struct {
	path string // It is the first path in the operands, or "".
	op   gojq.Operator

	// currentTypes has the operand types that were seen for the current event.
	now       operands
	everAlike bool

	// forcedResult replaces the result for a string and a number while dryRun.forcingResults is set.
	assumed bool
	// decisiveTypes has the operand types with which the comparison has decided whether an event
	// passes.
	decided operands
}

// operandTypes is a bit set of the combinations of types that a comparison has seen.
type operands int

const (
	// sameType means two strings, or two numbers.
	alike operands = 1 << iota
	// mixedTypes means a string and a number, except in the case of neverEqual.
	mixed
	// neverEqual means a test for equality between a number and a string that is not numeric.
	unequal
)

func (c *comparison) isEqualityTest() bool { return c.op == gojq.OpEq || c.op == gojq.OpNe }

// isLikelyMistake reports whether comparing a string with a number has decided an event's
// result. A test for equality with a non-numeric string counts only if the types have never
// matched.
func (c *comparison) isLikelyMistake() bool {
	if c.decided&mixed != 0 {
		return true
	}
	return c.decided&unequal != 0 && !c.everAlike
}

// instrument rewrites the tree below node, so that its key lookups and comparisons are
// recorded. optional is true where the expression expects missing keys, by using //, ? or try.
// Lookups are not recorded there.
func (t *trial) instrument(node any, optional bool) {
	instrumentChild := func(child any) { t.instrument(child, optional) }

	switch n := node.(type) {
	case *gojq.Query:
		if isComparison(n) {
			t.instrumentComparison(n)
			eachChild(n.Term, instrumentChild)
			return
		}
		eachChild(n, func(child any) {
			hasFallback := n.Op == gojq.OpAlt && child == any(n.Left)
			t.instrument(child, optional || hasFallback)
		})

	case *gojq.Term:
		hasQuestionMark := slices.ContainsFunc(n.SuffixList, func(s *gojq.Suffix) bool { return s.Optional })
		isOptionalTerm := optional || hasQuestionMark || n.Type == gojq.TermTypeTry
		eachChild(n, func(child any) { t.instrument(child, isOptionalTerm) })
		if !isOptionalTerm {
			*n = *t.withReads(n)
		}

	default:
		eachChild(n, instrumentChild)
	}
}

// instrumentComparison replaces a comparison operator with a call of compare.
func (t *trial) instrumentComparison(query *gojq.Query) {
	c := &comparison{path: cmp.Or(pathIn(query.Left), pathIn(query.Right)), op: query.Op}
	t.comparisons = append(t.comparisons, c)

	compare := func(_ any, args []any) any { return t.compare(c, args[0], args[1]) }
	query.Term = t.function(compare, query.Left, query.Right)
	query.Left = nil
	query.Right = nil
	query.Op = 0
}

// addCallback registers f as a jq function, and returns a term that calls it. The function's
// name contains a space, so it cannot collide with a name in the expression.
func (t *trial) function(f func(input any, args []any) any, args ...*gojq.Query) *gojq.Term {
	name := "trial " + strconv.Itoa(len(t.functions))
	t.functions = append(t.functions, gojq.WithFunction(name, len(args), len(args), f))
	return call(name, args...)
}

// instrumentLookups returns an equivalent term that calls recordLookup before each step with a
// constant key.
func (t *trial) withReads(whole *gojq.Term) *gojq.Term {
	term, steps := splitTerm(whole)
	var keys []string
	for i, step := range steps {
		if key, ok := keyOf(step); ok {
			r := &keyRead{path: pathText(steps[:i+1])}
			keys = append(keys, key)
			hasOnlyConstantKeys := len(keys) == i+1
			if hasOnlyConstantKeys {
				r.keys = keys
			}
			t.reads = append(t.reads, r)

			term = piped(term, t.function(func(input any, _ []any) any {
				t.read(r, input, key)
				return input
			}))
		}
		term.SuffixList = append(term.SuffixList, step)
	}
	return term
}

// recordLookup records whether input has a key. The key counts as missing only if input is an
// object, so the keys below a missing or null value cause no further warnings.
func (t *trial) read(r *keyRead, input any, key string) {
	object, ok := input.(map[string]any)
	if _, has := object[key]; has {
		r.found = true
		return
	}

	currentEvent := t.Tried + 1
	if ok && !t.assuming && r.lastSeen < currentEvent {
		r.missing++
		r.lastSeen = currentEvent
	}
}

// compare evaluates a comparison as jq does, and records the types of its operands.
func (t *trial) compare(c *comparison, left, right any) bool {
	var met operands
	switch kinds := gojq.TypeOf(left) + " " + gojq.TypeOf(right); kinds {
	case "string string", "number number":
		met = alike
	case "string number", "number string":
		if t.assuming {
			return c.assumed
		}
		met = mixed
		if c.isEqualityTest() && !isNumeral(left) && !isNumeral(right) {
			met = unequal
		}
	}

	if !t.assuming {
		c.now |= met
		c.everAlike = c.everAlike || met == alike
	}

	order := gojq.Compare(left, right)
	switch c.op {
	case gojq.OpEq:
		return order == 0
	case gojq.OpNe:
		return order != 0
	case gojq.OpGt:
		return order > 0
	case gojq.OpLt:
		return order < 0
	case gojq.OpGe:
		return order >= 0
	}
	return order <= 0
}

// isNumericString reports whether v is a string that can be parsed as a number.
func isNumeral(v any) bool {
	text, _ := v.(string)
	_, err := strconv.ParseFloat(text, 64)
	return err == nil
}

func (t *trial) accepts(document any) (bool, error) {
	expression := &Expression{code: t.code, timeLimit: time.Until(t.deadline)}
	return expression.Accepts(document)
}

// tryEvent evaluates the expression for one event, and counts the result. It returns false, and
// counts nothing, if the deadline has passed.
func (t *trial) try(document any) bool {
	for _, c := range t.comparisons {
		c.now = 0
	}
	passed, err := t.accepts(document)
	if !time.Now().Before(t.deadline) {
		return false
	}

	t.Tried++
	if err != nil {
		t.Failed++
	} else if passed {
		t.Passed++
	}

	// The event may have a path that the evaluation never reached.
	for _, r := range t.reads {
		if r.keys != nil && hasPath(document, r.keys) {
			r.found = true
		}
	}

	if err == nil {
		t.markDecisiveComparisons(document, passed)
	}
	return true
}

// markDecisiveComparisons finds the comparisons of a string with a number in the evaluation
// that has just ended. It marks them as decisive if the event's result depends on them.
func (t *trial) markDecisiveComparisons(document any, passed bool) {
	var mismatched, toMark []*comparison
	for _, c := range t.comparisons {
		mismatches := c.now &^ alike
		if mismatches == 0 {
			continue
		}
		mismatched = append(mismatched, c)

		isAlreadyMarked := mismatches&^c.decided == 0
		if !isAlreadyMarked && !t.testsBothKinds(c) {
			toMark = append(toMark, c)
		}
	}

	if len(toMark) > 0 && t.changesResult(mismatched, document, passed) {
		for _, c := range toMark {
			c.decided |= c.now
		}
	}
}

func hasPath(v any, keys []string) (has bool) {
	for _, key := range keys {
		object, _ := v.(map[string]any)
		if v, has = object[key]; !has {
			return false
		}
	}
	return true
}

// testsBothTypes reports whether the expression repeats the equality test c with a matching
// type, as in `.id == 5 or .id == "5"`. The mismatch is then deliberate.
func (t *trial) testsBothKinds(c *comparison) bool {
	return c.isEqualityTest() && slices.ContainsFunc(t.comparisons, func(twin *comparison) bool {
		return twin.path == c.path && twin.op == c.op && twin.now&alike != 0
	})
}

// canChangeResult reports whether the given comparisons affect whether an event passes. They do
// not if another condition excludes the event anyway. It evaluates the event again, forcing the
// comparisons to each combination of true and false.
func (t *trial) changesResult(suspects []*comparison, document any, passed bool) bool {
	const most = 3 // Further comparisons reuse the forced results of the first three.
	t.assuming = true
	defer func() { t.assuming = false }()

	for results := range 1 << min(len(suspects), most) {
		for i, c := range suspects {
			c.assumed = results>>(i%most)&1 == 1
		}
		wouldPass, err := t.accepts(document)
		if err != nil {
			continue
		}
		if wouldPass != passed {
			return true
		}
	}
	return false
}

// warnings describes the likely mistakes. It falls back to reporting that no event passes only
// if it has found no specific cause.
func (t *trial) findings() (list []string) {
	if paths := t.missingPaths(); len(paths) > 0 {
		list = append(list, fmt.Sprintf("it reads %s, which no recent event has; "+
			"check the spelling, or write ? after a path that is optional", strings.Join(paths, " and ")))
	}
	if paths := t.mismatchedPaths(); len(paths) > 0 {
		list = append(list, fmt.Sprintf(
			"it compares text with a number at %s, and jq sorts all text above all numbers; "+
				"convert the text with tonumber, or write a number without quotes", strings.Join(paths, " and ")))
	}

	rejectsAllEvents := t.Passed == 0 && t.Tried >= manyEvents
	if len(list) > 0 || !rejectsAllEvents {
		return list
	}
	if t.Failed > 0 {
		return []string{"it passes none of the recent events, and fails for some or all of them; " +
			"`outlog send-test NAME --payload JSON` shows the error"}
	}
	return []string{"it passes none of the recent events; " +
		"compare it with one of them, which `outlog events --json --payload` shows"}
}

// missingPaths returns the paths that were looked up in many events, and found in none.
func (t *trial) missingPaths() (paths []string) {
	for _, lookup := range t.reads {
		if lookup.missing < manyEvents || slices.Contains(paths, lookup.path) {
			continue
		}

		wasFound := slices.ContainsFunc(t.reads, func(other *keyRead) bool {
			return other.path == lookup.path && other.found
		})
		if !wasFound {
			paths = append(paths, lookup.path)
		}
	}
	return paths
}

// mismatchedPaths returns the paths at which a string is compared with a number by mistake.
func (t *trial) mismatchedPaths() (paths []string) {
	for _, c := range t.comparisons {
		path := cmp.Or(c.path, ".")
		if c.isLikelyMistake() && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// PathsRead evaluates an expression, and returns the key paths that it has looked up. For
// `.a.b` it returns [a] and [a b]. It returns nil if the expression is invalid.
func PathsRead(text string, input any) (paths [][]string) {
	query, err := parse(text)
	if err != nil {
		return nil
	}

	t := &trial{deadline: time.Now().Add(maxExpressionTime)}
	var visit func(node any)
	visit = func(node any) {
		eachChild(node, visit)
		if term, ok := node.(*gojq.Term); ok {
			*term = *t.withReads(term)
		}
	}
	visit(query)
	if t.code, err = gojq.Compile(withDates(query), t.functions...); err != nil {
		return nil
	}

	_, _ = t.accepts(input) // the reads before an error count too
	for _, r := range t.reads {
		reached := r.found || r.missing > 0
		if reached && r.keys != nil {
			paths = append(paths, r.keys)
		}
	}
	return paths
}
