package jq

import (
	"strings"

	"github.com/itchyny/gojq"
)

// hints has the places where a filter shows that its author means what plain jq does.
type hints struct {
	// quantities has the paths that are ordered, calculated with, or compared with a constant.
	quantities map[string]bool

	// textOperations has the arithmetic whose operand or result is a text in quotes, as in `.year + .month == "202701"`.
	textOperations map[*gojq.Query]bool
}

func findHints(filter *gojq.Query) hints {
	h := hints{quantities: map[string]bool{}, textOperations: map[*gojq.Query]bool{}}

	var visit func(node any)
	visit = func(node any) {
		if q, ok := node.(*gojq.Query); ok && (isComparison(q) || arithmetic[q.Op] != "") {
			h.addOperation(q)
		}
		eachChild(node, visit)
	}
	visit(filter)
	return h
}

// addOperation records what a comparison or arithmetic says about its operands. Its parent must have been added.
func (h hints) addOperation(q *gojq.Query) {
	isOnText := h.textOperations[q] || isQuoted(q.Left) || isQuoted(q.Right)
	h.textOperations[q] = isOnText

	mayCompareFlags := isEquality(q) && !isLiteral(q.Left) && !isLiteral(q.Right)
	for _, operand := range []*gojq.Query{withoutParentheses(q.Left), withoutParentheses(q.Right)} {
		if operand.Op == gojq.OpAdd {
			h.textOperations[operand] = isOnText && q.Op == gojq.OpAdd
		}
		if path := leadingPath(operand); path != "" && !mayCompareFlags {
			h.quantities[path] = true
		}
	}
}

// asksForPresence reports whether a condition only asks that there is a value, which may be 0. That is so for a
// quantity, as in `.stock and .stock < 5`, and for what has passed a select, as in `.stock | select(. < 5)`.
func (h hints) asksForPresence(condition *gojq.Query) bool {
	last := lastOfPipe(condition)
	switch {
	case isCall(last, "select", 1):
		return true
	case isCall(last, "first", 1):
		return h.asksForPresence(last.Term.Func.Args[0])
	}
	return h.quantities[leadingPath(last)]
}

// leadingPath returns the path or variable with which a query begins, such as .payload.total, or "".
func leadingPath(q *gojq.Query) string {
	if q = withoutParentheses(q); q.Op == gojq.OpPipe {
		return leadingPath(q.Left)
	}
	if q.Term == nil {
		return ""
	}

	text := q.Term.String()
	if !strings.HasPrefix(text, ".") && !strings.HasPrefix(text, "$") {
		return ""
	}
	return strings.ReplaceAll(text, "?", "")
}
