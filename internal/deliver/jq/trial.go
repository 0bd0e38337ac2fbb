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

// A trial evaluates a copy of a when in which each key that is read and each comparison reports
// what it meets. It therefore sees only what the expression really evaluates, so a guard such as
// select, has, tonumber or `.type == "A" and` needs no rule of its own.

// WhenTrial is what a when does with some events.
type WhenTrial struct {
	Tried  int64 `json:"tried"`
	Passed int64 `json:"passed"`
	Failed int64 `json:"failed"` // the expression ended with an error, which makes a delivery dead
	// Doubts say why the expression is probably not what was meant. They quote no value of an
	// event or of the expression, and have no counts, so they stay the same as events arrive.
	Doubts []string `json:"-"`
}

// Limits of a trial.
const (
	maxTrialEvents = 1000
	maxTrialBytes  = 32 << 20
	// manyEvents is how many events must lack a path, or be skipped, before that is a doubt.
	manyEvents = 20
)

// TryWhen evaluates a when for up to 1,000 events or 32 MiB of them, and stops at the deadline.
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
		text, err := json.Marshal(e)
		var document any
		if err == nil {
			document, err = decode(text)
		}
		size += len(text)
		if (err == nil && !t.try(document)) || t.Tried == maxTrialEvents || size >= maxTrialBytes {
			break
		}
	}
	t.Doubts = t.findings()
	return t.WhenTrial, nil
}

// trial is a running TryWhen.
type trial struct {
	WhenTrial
	deadline    time.Time
	code        *gojq.Code
	functions   []gojq.CompilerOption
	reads       []*keyRead
	comparisons []*comparison
	// assuming is true while an event is evaluated again with assumed results; see changesResult.
	assuming bool
}

// keyRead is a place in the expression that reads a key of an object.
type keyRead struct {
	path     string
	keys     []string // of the path, if it has only keys
	found    bool     // some event has it
	missing  int64    // events that lack it
	lastSeen int64    // the number of the last of those, from 1
}

// comparison is a place in the expression that compares two values.
type comparison struct {
	path      string // of an operand, or ""
	op        gojq.Operator
	now       operands // what it has met in the current event
	everAlike bool
	assumed   bool // its result for text and a number while trial.assuming
	// decided has the kinds of operands whose comparison has decided whether an event passes.
	decided operands
}

// operands is a set of kinds of compared values.
type operands int

const (
	alike   operands = 1 << iota // two texts, or two numbers
	mixed                        // text and a number, which the expression orders or which could be equal
	unequal                      // a number and text that is no number, tested for equality
)

// instrument makes the reads and comparisons below a node report to the trial. optional says that
// the expression expects keys to be missing there, with //, ? or try.
func (t *trial) instrument(node any, optional bool) {
	switch n := node.(type) {
	case *gojq.Query:
		if n.Op >= gojq.OpEq && n.Op <= gojq.OpLe {
			c := &comparison{path: cmp.Or(pathIn(n.Left), pathIn(n.Right)), op: n.Op}
			t.comparisons = append(t.comparisons, c)
			n.Term = t.function(func(_ any, args []any) any { return t.compare(c, args[0], args[1]) }, n.Left, n.Right)
			n.Left = nil
			n.Right = nil
			n.Op = 0
			eachChild(n.Term, func(child any) { t.instrument(child, optional) })
			return
		}
		eachChild(n, func(child any) { t.instrument(child, optional || (n.Op == gojq.OpAlt && child == any(n.Left))) })
	case *gojq.Term:
		optional = optional || n.Type == gojq.TermTypeTry || slices.ContainsFunc(n.SuffixList, func(s *gojq.Suffix) bool { return s.Optional })
		eachChild(n, func(child any) { t.instrument(child, optional) })
		if !optional {
			*n = *t.withReads(n)
		}
	default:
		eachChild(n, func(child any) { t.instrument(child, optional) })
	}
}

// function adds a function to the expression, and returns its call. No jq function can have its name.
func (t *trial) function(f func(input any, args []any) any, args ...*gojq.Query) *gojq.Term {
	name := "trial " + strconv.Itoa(len(t.functions))
	t.functions = append(t.functions, gojq.WithFunction(name, len(args), len(args), f))
	return call(name, args...)
}

// withReads returns a term that reports the input of each step with a constant key.
func (t *trial) withReads(whole *gojq.Term) *gojq.Term {
	term, steps := splitTerm(whole)
	var keys []string
	for i, step := range steps {
		if key, ok := keyOf(step); ok {
			r := &keyRead{path: pathText(steps[:i+1])}
			if keys = append(keys, key); len(keys) == i+1 {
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

// read notes whether an object has a key. Below a missing or null value, no key counts as missing.
func (t *trial) read(r *keyRead, input any, key string) {
	object, ok := input.(map[string]any)
	if _, has := object[key]; has {
		r.found = true
	} else if ok && !t.assuming && r.lastSeen <= t.Tried {
		r.missing++
		r.lastSeen = t.Tried + 1
	}
}

// compare is a comparison operator of jq that notes the kinds of its operands.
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
		if (c.op == gojq.OpEq || c.op == gojq.OpNe) && !isNumeral(left) && !isNumeral(right) {
			met = unequal
		}
	}
	if !t.assuming {
		c.now = c.now | met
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

// isNumeral reports whether a value is text that spells a number.
func isNumeral(v any) bool {
	text, _ := v.(string)
	_, err := strconv.ParseFloat(text, 64)
	return err == nil
}

func (t *trial) accepts(document any) (bool, error) {
	return (&Expression{t.code, time.Until(t.deadline)}).Accepts(document)
}

// try counts one event. It reports false, and counts nothing, if the deadline has passed.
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
	for _, r := range t.reads { // the evaluation may have ended before it came to the path
		r.found = r.found || (r.keys != nil && hasPath(document, r.keys))
	}
	suspects := slices.DeleteFunc(slices.Clone(t.comparisons), func(c *comparison) bool { return c.now&^alike == 0 })
	news := slices.DeleteFunc(slices.Clone(suspects), func(c *comparison) bool { return c.now&^alike&^c.decided == 0 || t.testsBothKinds(c) })
	if err == nil && len(news) > 0 && t.changesResult(suspects, document, passed) {
		for _, c := range news {
			c.decided |= c.now
		}
	}
	return true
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

// testsBothKinds reports whether a test for equality has a twin for the other kind of value, as in
// .id == 5 or .id == "5".
func (t *trial) testsBothKinds(c *comparison) bool {
	return (c.op == gojq.OpEq || c.op == gojq.OpNe) && slices.ContainsFunc(t.comparisons, func(twin *comparison) bool {
		return twin.path == c.path && twin.op == c.op && twin.now&alike != 0
	})
}

// changesResult reports whether other results of some comparisons of text with a number would change
// whether an event passes. They do not if a later guard excludes the event anyway.
func (t *trial) changesResult(suspects []*comparison, document any, passed bool) bool {
	const most = 3 // further comparisons share the results of the first ones
	t.assuming = true
	defer func() { t.assuming = false }()
	for results := range 1 << min(len(suspects), most) {
		for i, c := range suspects {
			c.assumed = results>>(i%most)&1 == 1
		}
		if would, err := t.accepts(document); err == nil && would != passed {
			return true
		}
	}
	return false
}

// findings describes what the trial has found. It reports that no event passes only if it knows no cause.
func (t *trial) findings() (list []string) {
	var missing, compared []string
	for _, r := range t.reads {
		if r.missing >= manyEvents && !slices.ContainsFunc(t.reads, func(same *keyRead) bool { return same.path == r.path && same.found }) && !slices.Contains(missing, r.path) {
			missing = append(missing, r.path)
		}
	}
	for _, c := range t.comparisons {
		if path := cmp.Or(c.path, "."); (c.decided&mixed != 0 || (c.decided&unequal != 0 && !c.everAlike)) && !slices.Contains(compared, path) {
			compared = append(compared, path)
		}
	}
	if len(missing) > 0 {
		list = append(list, fmt.Sprintf("it reads %s, which no recent event has; check the spelling, or write ? after a path that is optional", strings.Join(missing, " and ")))
	}
	if len(compared) > 0 {
		list = append(list, fmt.Sprintf("it compares text with a number at %s, and jq sorts all text above all numbers; convert the text with tonumber, or write a number without quotes", strings.Join(compared, " and ")))
	}
	if len(list) > 0 || t.Passed > 0 || t.Tried < manyEvents {
		return list
	}
	if t.Failed > 0 {
		list = append(list, "it passes none of the recent events, and fails for some or all of them; `outlog send-test NAME --payload JSON` shows the error")
	} else {
		list = append(list, "it passes none of the recent events; compare it with one of them, which `outlog events --json --payload` shows")
	}
	return list
}

// PathsRead evaluates a valid expression, and returns the paths of keys that it has looked up in an
// object. For .a.b, those are [a] and [a b].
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
