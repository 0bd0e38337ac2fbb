package jq

import (
	"errors"

	"github.com/itchyny/gojq"
)

// These limits bound the depth of a syntax tree, because the compiler and this package walk it
// recursively. A list such as 1, 2, 3 is a chain of operators, so chains may be much longer.
const (
	maxNesting = 200
	maxChain   = 10_000
)

var (
	errNesting = errors.New("it is nested more than 200 levels deep; check its brackets")
	errChain   = errors.New("it has more than 10,000 operators or commas in a row; shorten it")
)

// parse returns the syntax tree of a user's expression. It rejects a tree that is too deep.
func parse(text string) (*gojq.Query, error) {
	query, err := gojq.Parse(text)
	if err != nil {
		return nil, err
	}
	if err := checkDepth(query, 0, 0); err != nil {
		return nil, err
	}
	return query, nil
}

// checkDepth returns an error if the tree below node exceeds maxNesting or maxChain. levels and
// operators are the counts on the path from the root to node.
func checkDepth(node any, levels, operators int) (err error) {
	switch node := node.(type) {
	case *gojq.Term:
		levels += 1 + len(node.SuffixList) // Each step of a path such as .a.b goes one level down.
	case *gojq.Pattern, *gojq.FuncDef:
		levels++
	case *gojq.If:
		operators += len(node.Elif)
	case *gojq.Query:
		if node.Left != nil {
			operators++
		}
	}
	if levels > maxNesting {
		return errNesting
	}
	if operators > maxChain {
		return errChain
	}

	eachChild(node, func(child any) {
		if err == nil {
			err = checkDepth(child, levels, operators)
		}
	})
	return err
}
