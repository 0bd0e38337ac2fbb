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

// A dry run finds two common mistakes in a `when` expression: a misspelled key, and a comparison of
// a string with a number. It evaluates an instrumented copy of the expression on real events, and
// records each key lookup and each comparison. It sees only what the expression really evaluates,
// so guards such as select, has, tonumber or `.type == "A" and` need no special rules.

// DryRunResult summarizes how a `when` expression treats a sample of events.
type DryRunResult struct {
	Tried  int64 `json:"tried"`
	Passed int64 `json:"passed"`
	Failed int64 `json:"failed"` // The expression raised an error, which makes a delivery dead.

	// Warnings describe likely mistakes in the expression. They contain no values and no counts, so
	// they stay the same as events arrive.
	Warnings []string `json:"-"`

	// MissingPaths are the paths that the expression reads and no event has. Warnings reports them too.
	MissingPaths []string `json:"-"`
}

// Limits of a dry run.
const (
	maxDryRunEvents = 1000
	maxDryRunBytes  = 32 << 20

	// minEventsForWarning is how many events must lack a path, or be skipped, to cause a warning.
	minEventsForWarning = 20
)

// DryRunWhen evaluates a `when` expression for up to 1,000 events or 32 MiB of events. It stops
// early at the deadline.
func DryRunWhen(when string, events iter.Seq[document.Event], deadline time.Time) (DryRunResult, error) {
	query, err := parse(when)
	if err != nil {
		return DryRunResult{}, err
	}

	run := &dryRun{deadline: deadline}
	run.instrument(query, false)
	if run.code, err = gojq.Compile(withLenientDates(query), run.functions...); err != nil {
		return DryRunResult{}, err
	}

	size := 0
	for e := range events {
		document, documentSize, err := toInput(e)
		size += documentSize
		if err == nil { // An event that cannot be encoded is left out.
			if inTime := run.tryEvent(document); !inTime {
				break
			}
		}
		if run.Tried == maxDryRunEvents || size >= maxDryRunBytes {
			break
		}
	}

	run.MissingPaths = run.missingPaths()
	run.Warnings = run.warnings()
	return run.DryRunResult, nil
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
type dryRun struct {
	DryRunResult
	deadline    time.Time
	code        *gojq.Code
	functions   []gojq.CompilerOption
	lookups     []*keyLookup
	comparisons []*comparison

	// forcingResults is true while canChangeResult evaluates an event again.
	forcingResults bool
}

// keyLookup holds the observations of one place in the expression that looks up a constant key.
type keyLookup struct {
	path         string
	keys         []string // nil unless the whole path consists of constant keys
	found        bool     // At least one event has the key.
	missingCount int64

	// lastMissingEvent is the number, from 1, of the last event that lacked the key. It ensures
	// that each event is counted only once.
	lastMissingEvent int64
}

// comparison holds the observations of one comparison operator in the expression.
type comparison struct {
	path string // the first path in the operands, or ""
	op   gojq.Operator

	// currentTypes has the operand types that were seen for the current event.
	currentTypes    operandTypes
	hasSeenSameType bool

	// forcedResult replaces the result for a string and a number while dryRun.forcingResults is
	// set.
	forcedResult bool
	// decisiveTypes has the operand types with which the comparison has decided whether an event
	// passes.
	decisiveTypes operandTypes
}

// operandTypes is a bit set of the combinations of types that a comparison has seen.
type operandTypes int

const (
	// sameType means two strings, or two numbers.
	sameType operandTypes = 1 << iota
	// mixedTypes means a string and a number, except in the case of neverEqual.
	mixedTypes
	// neverEqual means a test for equality between a number and a string that is not numeric.
	neverEqual
)

func (c *comparison) isEqualityTest() bool { return c.op == gojq.OpEq || c.op == gojq.OpNe }

// isLikelyMistake reports whether comparing a string with a number has decided an event's result. A
// test for equality with a non-numeric string counts only if the types have never matched.
func (c *comparison) isLikelyMistake() bool {
	if c.decisiveTypes&mixedTypes != 0 {
		return true
	}
	return c.decisiveTypes&neverEqual != 0 && !c.hasSeenSameType
}

// instrument rewrites the tree below node, so that its key lookups and comparisons are
// recorded. optional is true where the expression expects missing keys, by using //, ? or try.
// Lookups are not recorded there.
func (d *dryRun) instrument(node any, optional bool) {
	instrumentChild := func(child any) { d.instrument(child, optional) }

	switch n := node.(type) {
	case *gojq.Query:
		if isComparison(n) {
			d.instrumentComparison(n)
			eachChild(n.Term, instrumentChild)
			return
		}
		eachChild(n, func(child any) {
			hasFallback := n.Op == gojq.OpAlt && child == any(n.Left)
			d.instrument(child, optional || hasFallback)
		})

	case *gojq.Term:
		hasQuestionMark := slices.ContainsFunc(n.SuffixList, func(s *gojq.Suffix) bool { return s.Optional })
		isOptionalTerm := optional || hasQuestionMark || n.Type == gojq.TermTypeTry
		eachChild(n, func(child any) { d.instrument(child, isOptionalTerm) })
		if !isOptionalTerm {
			*n = *d.instrumentLookups(n)
		}

	default:
		eachChild(n, instrumentChild)
	}
}

// instrumentComparison replaces a comparison operator with a call of compare.
func (d *dryRun) instrumentComparison(query *gojq.Query) {
	c := &comparison{path: cmp.Or(firstPath(query.Left), firstPath(query.Right)), op: query.Op}
	d.comparisons = append(d.comparisons, c)

	compare := func(_ any, args []any) any { return d.compare(c, args[0], args[1]) }
	query.Term = d.addCallback(compare, query.Left, query.Right)
	query.Left = nil
	query.Right = nil
	query.Op = 0
}

// addCallback registers f as a jq function, and returns a term that calls it. The function's
// name contains a space, so it cannot collide with a name in the expression.
func (d *dryRun) addCallback(f func(input any, args []any) any, args ...*gojq.Query) *gojq.Term {
	name := "trial " + strconv.Itoa(len(d.functions))
	d.functions = append(d.functions, gojq.WithFunction(name, len(args), len(args), f))
	return callTerm(name, args...)
}

// instrumentLookups returns an equivalent term that calls recordLookup before each step with a
// constant key.
func (d *dryRun) instrumentLookups(original *gojq.Term) *gojq.Term {
	term, steps := splitTerm(original)
	var keys []string
	for i, step := range steps {
		if key, ok := constantKey(step); ok {
			lookup := &keyLookup{path: formatPath(steps[:i+1])}
			keys = append(keys, key)
			hasOnlyConstantKeys := len(keys) == i+1
			if hasOnlyConstantKeys {
				lookup.keys = keys
			}
			d.lookups = append(d.lookups, lookup)

			term = pipeTerm(term, d.addCallback(func(input any, _ []any) any {
				d.recordLookup(lookup, input, key)
				return input
			}))
		}
		term.SuffixList = append(term.SuffixList, step)
	}
	return term
}

// recordLookup records whether input has a key. The key counts as missing only if input is an
// object, so the keys below a missing or null value cause no further warnings.
func (d *dryRun) recordLookup(lookup *keyLookup, input any, key string) {
	object, isObject := input.(map[string]any)
	if _, has := object[key]; has {
		lookup.found = true
		return
	}

	currentEvent := d.Tried + 1
	if isObject && !d.forcingResults && lookup.lastMissingEvent < currentEvent {
		lookup.missingCount++
		lookup.lastMissingEvent = currentEvent
	}
}

// compare evaluates a comparison as jq does, and records the types of its operands.
func (d *dryRun) compare(c *comparison, left, right any) bool {
	var types operandTypes
	switch typeNames := gojq.TypeOf(left) + " " + gojq.TypeOf(right); typeNames {
	case "string string", "number number":
		types = sameType
	case "string number", "number string":
		if d.forcingResults {
			return c.forcedResult
		}
		types = mixedTypes
		if c.isEqualityTest() && !isNumericString(left) && !isNumericString(right) {
			types = neverEqual
		}
	}

	if !d.forcingResults {
		c.currentTypes |= types
		c.hasSeenSameType = c.hasSeenSameType || types == sameType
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
func isNumericString(v any) bool {
	text, _ := v.(string)
	_, err := strconv.ParseFloat(text, 64)
	return err == nil
}

func (d *dryRun) accepts(document any) (bool, error) {
	expression := &Expression{code: d.code, timeLimit: time.Until(d.deadline)}
	return expression.Accepts(document)
}

// tryEvent evaluates the expression for one event, and counts the result. It returns false, and
// counts nothing, if the deadline has passed.
func (d *dryRun) tryEvent(document any) bool {
	for _, c := range d.comparisons {
		c.currentTypes = 0
	}
	passed, err := d.accepts(document)
	if !time.Now().Before(d.deadline) {
		return false
	}

	d.Tried++
	if err != nil {
		d.Failed++
	} else if passed {
		d.Passed++
	}

	// The event may have a path that the evaluation never reached.
	for _, lookup := range d.lookups {
		if lookup.keys != nil && hasPath(document, lookup.keys) {
			lookup.found = true
		}
	}

	if err == nil {
		d.markDecisiveComparisons(document, passed)
	}
	return true
}

// markDecisiveComparisons finds the comparisons of a string with a number in the evaluation
// that has just ended. It marks them as decisive if the event's result depends on them.
func (d *dryRun) markDecisiveComparisons(document any, passed bool) {
	var mismatched, toMark []*comparison
	for _, c := range d.comparisons {
		mismatches := c.currentTypes &^ sameType
		if mismatches == 0 {
			continue
		}
		mismatched = append(mismatched, c)

		isAlreadyMarked := mismatches&^c.decisiveTypes == 0
		if !isAlreadyMarked && !d.testsBothTypes(c) {
			toMark = append(toMark, c)
		}
	}

	if len(toMark) > 0 && d.canChangeResult(mismatched, document, passed) {
		for _, c := range toMark {
			c.decisiveTypes |= c.currentTypes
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
func (d *dryRun) testsBothTypes(c *comparison) bool {
	return c.isEqualityTest() && slices.ContainsFunc(d.comparisons, func(other *comparison) bool {
		return other.path == c.path && other.op == c.op && other.currentTypes&sameType != 0
	})
}

// canChangeResult reports whether the given comparisons affect whether an event passes. They do
// not if another condition excludes the event anyway. It evaluates the event again, forcing the
// comparisons to each combination of true and false.
func (d *dryRun) canChangeResult(comparisons []*comparison, document any, passed bool) bool {
	const maxIndependent = 3 // Further comparisons reuse the forced results of the first three.
	d.forcingResults = true
	defer func() { d.forcingResults = false }()

	for resultBits := range 1 << min(len(comparisons), maxIndependent) {
		for i, c := range comparisons {
			c.forcedResult = resultBits>>(i%maxIndependent)&1 == 1
		}
		wouldPass, err := d.accepts(document)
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
func (d *dryRun) warnings() (list []string) {
	if paths := d.MissingPaths; len(paths) > 0 {
		list = append(list, fmt.Sprintf("it reads %s, which no recent event has; "+
			"check the spelling, or write ? after a path that is optional", strings.Join(paths, " and ")))
	}
	if paths := d.mismatchedPaths(); len(paths) > 0 {
		list = append(list, fmt.Sprintf(
			"it compares text with a number at %s, and jq sorts all text above all numbers; "+
				"convert the text with tonumber, or write a number without quotes", strings.Join(paths, " and ")))
	}

	rejectsAllEvents := d.Passed == 0 && d.Tried >= minEventsForWarning
	if len(list) > 0 || !rejectsAllEvents {
		return list
	}
	if d.Failed > 0 {
		return []string{"it passes none of the recent events, and fails for some or all of them; " +
			"`outlog send-test NAME --payload JSON` shows the error"}
	}
	return []string{"it passes none of the recent events; " +
		"compare it with one of them, which `outlog events --json --payload` shows"}
}

// missingPaths returns the paths that were looked up in many events, and found in none.
func (d *dryRun) missingPaths() (paths []string) {
	for _, lookup := range d.lookups {
		if lookup.missingCount < minEventsForWarning || slices.Contains(paths, lookup.path) {
			continue
		}

		wasFound := slices.ContainsFunc(d.lookups, func(other *keyLookup) bool {
			return other.path == lookup.path && other.found
		})
		if !wasFound {
			paths = append(paths, lookup.path)
		}
	}
	return paths
}

// mismatchedPaths returns the paths at which a string is compared with a number by mistake.
func (d *dryRun) mismatchedPaths() (paths []string) {
	for _, c := range d.comparisons {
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

	run := &dryRun{deadline: time.Now().Add(maxExpressionTime)}
	var visit func(node any)
	visit = func(node any) {
		eachChild(node, visit)
		if term, ok := node.(*gojq.Term); ok {
			*term = *run.instrumentLookups(term)
		}
	}
	visit(query)
	if run.code, err = gojq.Compile(withLenientDates(query), run.functions...); err != nil {
		return nil
	}

	_, _ = run.accepts(input) // The reads before an error count too.
	for _, lookup := range run.lookups {
		reached := lookup.found || lookup.missingCount > 0
		if reached && lookup.keys != nil {
			paths = append(paths, lookup.keys)
		}
	}
	return paths
}
