package jq

import (
	"reflect"
	"regexp"
	"strconv"

	"github.com/itchyny/gojq"
)

// This file reads the syntax tree of a jq expression.

// Assignment returns the first assignment operator of an expression, such as = or |=. It returns
// "" if there is none, or if the expression is invalid.
func Assignment(text string) (operator string) {
	return firstOperator(text, func(q *gojq.Query) bool { return q.Op >= gojq.OpAssign && q.Op <= gojq.OpUpdateAlt })
}

// ConstantOperand returns the first operator "and" or "or" that has a text or a number as an
// operand. It returns "" if there is none, or if the expression is invalid.
func ConstantOperand(text string) (operator string) {
	return firstOperator(text, func(q *gojq.Query) bool {
		return (q.Op == gojq.OpAnd || q.Op == gojq.OpOr) && (isLiteral(q.Left) || isLiteral(q.Right))
	})
}

// IsConstant reports whether a whole expression is a text or a number.
func IsConstant(text string) bool {
	query, err := parse(text)
	return err == nil && isLiteral(query)
}

// Texts returns the constant parts of an expression's strings, or nil if the expression is invalid.
func Texts(expression string) (texts []string) {
	query, err := parse(expression)
	if err != nil {
		return nil
	}
	var visit func(node any)
	visit = func(node any) {
		if s, ok := node.(*gojq.String); ok {
			texts = append(texts, s.Str)
		}
		eachChild(node, visit)
	}
	visit(query)
	return texts
}

// isLiteral reports whether a query is a text or a number, with or without parentheses.
func isLiteral(q *gojq.Query) bool {
	t := q.Term
	if t == nil || len(t.SuffixList) > 0 {
		return false
	}
	return t.Type == gojq.TermTypeString || t.Type == gojq.TermTypeNumber || (t.Type == gojq.TermTypeQuery && isLiteral(t.Query))
}

// firstOperator returns the operator of the first part of an expression that matches, or "".
func firstOperator(text string, matches func(*gojq.Query) bool) (operator string) {
	query, err := parse(text)
	if err != nil {
		return ""
	}
	var visit func(node any)
	visit = func(node any) {
		if q, ok := node.(*gojq.Query); ok && operator == "" && matches(q) {
			operator = q.Op.String()
		}
		eachChild(node, visit)
	}
	visit(query)
	return operator
}

// eachChild calls visit with the nodes directly below a node. Each is a pointer to a struct of gojq.
func eachChild(node any, visit func(any)) {
	for _, field := range reflect.ValueOf(node).Elem().Fields() {
		switch {
		case field.Kind() == reflect.Pointer && !field.IsNil():
			visit(field.Interface())
		case field.Kind() == reflect.Slice && field.Type().Elem().Kind() == reflect.Pointer:
			for _, element := range field.Seq2() {
				visit(element.Interface())
			}
		}
	}
}

// splitTerm returns a term as its head and the steps after it: .a.b[] is . followed by .a, .b and [].
func splitTerm(t *gojq.Term) (head *gojq.Term, steps []*gojq.Suffix) {
	if t.Type == gojq.TermTypeIndex {
		return &gojq.Term{Type: gojq.TermTypeIdentity}, append([]*gojq.Suffix{{Index: t.Index}}, t.SuffixList...)
	}
	head = new(*t)
	head.SuffixList = nil
	return head, t.SuffixList
}

// keyOf returns the key of a step such as .a, ."a" or ["a"].
func keyOf(step *gojq.Suffix) (key string, ok bool) {
	index := step.Index
	if index == nil || index.IsSlice {
		return "", false
	}
	text := index.Str
	if q := index.Start; q != nil && q.Term != nil && q.Term.Type == gojq.TermTypeString && len(q.Term.SuffixList) == 0 {
		text = q.Term.Str
	}
	if text != nil {
		return text.Str, len(text.Queries) == 0
	}
	return index.Name, index.Name != ""
}

var plainKey = regexp.MustCompile(`^[A-Za-z_]\w*$`)

// pathText writes steps for a warning, such as .payload.items[].sku. It quotes only their keys,
// because any other constant of an expression may be a secret.
func pathText(steps []*gojq.Suffix) (text string) {
	for _, step := range steps {
		switch key, ok := keyOf(step); {
		case ok && plainKey.MatchString(key):
			text += "." + key
		case ok:
			text += "." + strconv.Quote(key)
		case !step.Optional:
			text += "[]"
		}
	}
	return text
}

// pathIn returns the first path of an operand, or "" if it has none.
func pathIn(node any) (text string) {
	if t, ok := node.(*gojq.Term); ok {
		_, steps := splitTerm(t)
		text = pathText(steps)
	}
	eachChild(node, func(child any) {
		if text == "" {
			text = pathIn(child)
		}
	})
	return text
}

// call returns the term that calls a function.
func call(name string, args ...*gojq.Query) *gojq.Term {
	return &gojq.Term{Type: gojq.TermTypeFunc, Func: &gojq.Func{Name: name, Args: args}}
}

// piped returns the term (from | to).
func piped(from, to *gojq.Term) *gojq.Term {
	return &gojq.Term{Type: gojq.TermTypeQuery, Query: &gojq.Query{Left: &gojq.Query{Term: from}, Op: gojq.OpPipe, Right: &gojq.Query{Term: to}}}
}
