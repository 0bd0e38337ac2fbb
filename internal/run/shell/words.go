package shell

import (
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// FirstWords returns the program with which the script begins, and its arguments up to the first that the shell
// computes. It returns nil if the program is uncertain, or if the script expects that it may fail.
func (s Script) FirstWords() (words []string) {
	if s.file == nil || len(s.file.Stmts) == 0 {
		return nil
	}
	call := firstCall(s.file.Stmts[0])
	if call == nil {
		return nil
	}
	if slices.ContainsFunc(call.Assigns, func(a *syntax.Assign) bool { return a.Name.Value == "PATH" }) {
		return nil
	}

	for _, word := range call.Args {
		text, isConstant := constantText(word.Parts, `\*?[{~`)
		if !isConstant {
			break
		}
		words = append(words, text)
	}
	return words
}

// firstCall returns the simple command that a statement runs first, or nil.
func firstCall(stmt *syntax.Stmt) *syntax.CallExpr {
	if stmt.Negated {
		return nil
	}
	if list, isList := stmt.Cmd.(*syntax.BinaryCmd); isList && list.Op != syntax.OrStmt {
		return firstCall(list.X)
	}

	call, _ := stmt.Cmd.(*syntax.CallExpr)
	return call
}

// constantText returns the parts of a word without their quotes, unless a shell would expand them. special has the
// characters that a shell interprets at this place.
func constantText(parts []syntax.WordPart, special string) (text string, isConstant bool) {
	var joined strings.Builder
	for _, part := range parts {
		switch p := part.(type) {
		case *syntax.Lit:
			text, isConstant = p.Value, !strings.ContainsAny(p.Value, special)
		case *syntax.SglQuoted:
			text, isConstant = p.Value, !p.Dollar
		case *syntax.DblQuoted:
			text, isConstant = constantText(p.Parts, `\`)
		default:
			isConstant = false
		}

		if !isConstant {
			return "", false
		}
		joined.WriteString(text)
	}
	return joined.String(), true
}

// Calls returns the words of each simple command in the script, as typed. It leaves out those that only compute a word.
func (s Script) Calls() (calls [][]string) {
	if s.file == nil {
		return nil
	}

	syntax.Walk(s.file, func(node syntax.Node) bool {
		if call, isCall := node.(*syntax.CallExpr); isCall && len(call.Args) > 0 {
			var words []string
			for _, word := range call.Args {
				words = append(words, s.text[word.Pos().Offset():word.End().Offset()])
			}
			calls = append(calls, words)
		}

		_, isWord := node.(*syntax.Word)
		return !isWord
	})
	return calls
}

// IsPlain reports whether the script is one command that a shell would only split into words. Its program may have
// ${NAME}, which outlog expands too.
func (s Script) IsPlain() bool {
	if s.file == nil || len(s.file.Stmts) != 1 {
		return false
	}
	call, isCall := s.file.Stmts[0].Cmd.(*syntax.CallExpr)
	if !isCall || len(call.Args) == 0 {
		return false
	}

	for node := range nodes[syntax.Node](s.file) {
		isPlain := false
		switch n := node.(type) {
		case *syntax.File, *syntax.CallExpr, *syntax.Lit, *syntax.SglQuoted, *syntax.DblQuoted:
			isPlain = true
		case *syntax.Stmt:
			isPlain = !n.Negated && !n.Semicolon.IsValid()
		case *syntax.ParamExp:
			isPlain = !n.Short && n.Exp == nil && !n.End().After(call.Args[0].End())
		case *syntax.Word:
			isPlain = !hasWildcardOrTilde(n)
		}
		if !isPlain {
			return false
		}
	}
	return true
}

func hasWildcardOrTilde(word *syntax.Word) bool {
	for i, part := range word.Parts {
		literal, isUnquoted := part.(*syntax.Lit)
		if !isUnquoted {
			continue
		}
		if strings.Contains(literal.Value, "*") || (i == 0 && strings.HasPrefix(literal.Value, "~")) {
			return true
		}
	}
	return false
}
