// Package shell reads the command of a schedule with a shell's parser. The system's shell runs it, as it was typed. A
// text that the parser cannot read goes to that shell too, which may have another grammar.
//
// The package is apart from package command, so that no Go program links the parser.
package shell

import (
	"errors"
	"iter"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// Script is the text of a command, with its syntax tree in bash's grammar.
type Script struct {
	text string
	file *syntax.File // nil if the parser cannot read the text
}

// maxScriptBytes is the longest argument that Linux gives to a shell. It also limits the parser's recursion.
const maxScriptBytes = 128 << 10

// Parse reads a command.
func Parse(text string) Script {
	file := parse(text, syntax.LangBash)

	// The parser continues a command after a comment that ends with a backslash, but shells do not.
	corrected := []byte(text)
	for comment := range nodes[*syntax.Comment](file) {
		start := int(comment.Pos().Offset())
		if line, _, _ := strings.Cut(text[start:], "\n"); strings.HasSuffix(line, `\`) {
			corrected[start+len(line)-1] = ' '
		}
	}
	if string(corrected) != text {
		text = string(corrected)
		file = parse(text, syntax.LangBash)
	}
	return Script{text: text, file: file}
}

// parse returns nil if a grammar does not accept a text.
func parse(text string, grammar syntax.LangVariant) *syntax.File {
	if len(text) > maxScriptBytes {
		return nil
	}

	file, err := syntax.NewParser(syntax.Variant(grammar), syntax.KeepComments(true)).Parse(strings.NewReader(text), "")
	if err != nil {
		return nil
	}
	return file
}

// nodes yields the nodes of one type, in the order of the tree. A nil file has none.
func nodes[T syntax.Node](file *syntax.File) iter.Seq[T] {
	return func(yield func(T) bool) {
		if file == nil {
			return
		}
		for node := range syntax.Preorder(file) {
			if typed, ok := node.(T); ok && !yield(typed) {
				return
			}
		}
	}
}

// continuationRemover joins the lines that end with a backslash, unless that is escaped itself.
var continuationRemover = strings.NewReplacer(`\\`, `\\`, "\\\n", "")

// HasSeveralLines reports whether the script has more than one line. A backslash continues a line.
func (s Script) HasSeveralLines() bool {
	return strings.Contains(strings.TrimSpace(continuationRemover.Replace(s.text)), "\n")
}

// Fault says why the script would not do what its author means, or returns nil. namesShell says that its schedule has
// chosen a shell.
func (s Script) Fault(namesShell bool) error {
	switch {
	case !namesShell && s.NeedsBash():
		return errors.New("this is the syntax of bash, which /bin/sh may misread; add env: { SHELL: /bin/bash }")
	case !s.HasSeveralLines() && s.KeepsEscapedPercent():
		return errors.New(`cron would remove the backslash of this \%, but the shell keeps it; ` +
			`write %, or "\\%" if the program needs the backslash`)
	case s.HasSeveralLines() && s.hasOptionAsCommand():
		return errors.New("a line begins with -, but each line is a command of its own; " +
			"end the line before it with a backslash")
	}
	return nil
}

// NeedsBash reports whether bash's grammar accepts the script, and that of POSIX does not.
func (s Script) NeedsBash() bool {
	// POSIX takes [[ for the name of a program, so `if [[ … ]]` would take the wrong branch, and succeed.
	for range nodes[*syntax.TestClause](s.file) {
		return true
	}
	return s.file != nil && parse(s.text, syntax.LangPOSIX) == nil
}

func (s Script) hasOptionAsCommand() bool {
	for call := range nodes[*syntax.CallExpr](s.file) {
		if len(call.Args) > 0 && s.text[call.Args[0].Pos().Offset()] == '-' {
			return true
		}
	}
	return false
}

// KeepsEscapedPercent reports whether the script has a crontab's \% where a shell does not remove the backslash. That
// is anywhere but in an unquoted word or a comment.
func (s Script) KeepsEscapedPercent() bool {
	isHarmless := make([]bool, len(s.text))
	for node := range nodes[syntax.Node](s.file) {
		for _, part := range unquotedParts(node) {
			for i := part.Pos().Offset(); i < min(part.End().Offset(), uint(len(s.text))); i++ {
				isHarmless[i] = true
			}
		}
	}

	for i := 0; i < len(s.text)-1; i++ {
		if s.text[i] != '\\' {
			continue
		}
		i++ // to the escaped character
		if s.text[i] == '%' && !isHarmless[i] {
			return true
		}
	}
	return false
}

// patternOperators are followed by a pattern, as in ${A%pattern}. A backslash escapes there, also in double quotes.
var patternOperators = []syntax.ParExpOperator{
	syntax.RemSmallPrefix, syntax.RemLargePrefix, syntax.RemSmallSuffix, syntax.RemLargeSuffix,
}

// unquotedParts returns the texts directly below a node from which no backslash reaches a program.
func unquotedParts(node syntax.Node) (parts []syntax.Node) {
	var words []*syntax.Word
	switch n := node.(type) {
	case *syntax.Comment:
		return []syntax.Node{n}
	case *syntax.CallExpr:
		words = n.Args
	case *syntax.WordIter:
		words = n.Items
	case *syntax.CaseItem:
		words = n.Patterns
	case *syntax.Assign:
		words = append(words, n.Value)
	case *syntax.Redirect:
		words = append(words, n.Word)
	case *syntax.ParamExp:
		if n.Exp != nil && slices.Contains(patternOperators, n.Exp.Op) {
			words = append(words, n.Exp.Word)
		}
	}

	for _, word := range words {
		if word == nil {
			continue
		}
		for _, part := range word.Parts {
			if literal, ok := part.(*syntax.Lit); ok {
				parts = append(parts, literal)
			}
		}
	}
	return parts
}
