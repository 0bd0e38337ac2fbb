package store

import (
	"iter"
	"slices"
	"strings"
)

// sqlStatement is the tokens of one statement, in lower case and without comments. A string or a quoted
// name keeps its quotes, so it never equals a keyword.
type sqlStatement []string

// at returns a token, or "" after the last one.
func (s sqlStatement) at(i int) string {
	if i >= len(s) {
		return ""
	}
	return s[i]
}

func (s sqlStatement) startsWith(tokens ...string) bool {
	return len(s) >= len(tokens) && slices.Equal(s[:len(tokens)], tokens)
}

// has reports whether the tokens occur in a row.
func (s sqlStatement) has(tokens ...string) bool {
	for i := range s {
		if s[i:].startsWith(tokens...) {
			return true
		}
	}
	return false
}

// verb returns the keyword that says what the statement does. It skips a WITH clause.
func (s sqlStatement) verb() string {
	if s.at(0) != "with" {
		return s.at(0)
	}

	depth := 0
	for i, token := range s {
		switch token {
		case "(":
			depth++
		case ")":
			depth--
			if next := s.at(i + 1); depth == 0 && next != "," && next != "as" {
				return next
			}
		}
	}
	return ""
}

// isOpenTrigger reports whether the tokens so far end inside a trigger, whose body has semicolons.
func (s sqlStatement) isOpenTrigger() bool {
	isTrigger := s.at(0) == "create" && (s.at(1) == "trigger" || (s.hasTempKeyword() && s.at(2) == "trigger"))
	return isTrigger && !s[len(s)-2:].startsWith(";", "end")
}

func (s sqlStatement) hasTempKeyword() bool { return s.at(1) == "temp" || s.at(1) == "temporary" }

// statementsOf splits SQL into its statements. Each is valid only until the next one is yielded.
func statementsOf(text string) iter.Seq[sqlStatement] {
	return func(yield func(sqlStatement) bool) {
		var statement sqlStatement
		for token := range tokensOf(strings.ToLower(text)) {
			if token != ";" || statement.isOpenTrigger() {
				statement = append(statement, token)
				continue
			}

			if len(statement) > 0 && !yield(statement) {
				return
			}
			statement = statement[:0]
		}

		if len(statement) > 0 {
			yield(statement)
		}
	}
}

func tokensOf(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for rest := text; rest != ""; {
			length, isBlank := measureToken(rest)
			if !isBlank && !yield(rest[:length]) {
				return
			}
			rest = rest[length:]
		}
	}
}

// measureToken returns the length of the first token, and whether SQLite ignores it. A doubled quote
// splits its string into two tokens, which changes no classification.
func measureToken(text string) (length int, isBlank bool) {
	const byteOrderMark = "\uFEFF"
	enclosedBy := func(opening, closing string) int {
		_, rest, _ := strings.Cut(text[len(opening):], closing)
		return len(text) - len(rest)
	}

	switch first := text[0]; {
	case first <= ' ':
		return 1, true
	case strings.HasPrefix(text, byteOrderMark):
		return len(byteOrderMark), true
	case strings.HasPrefix(text, "--"):
		return enclosedBy("--", "\n"), true
	case strings.HasPrefix(text, "/*"):
		return enclosedBy("/*", "*/"), true
	case first == '\'', first == '"', first == '`':
		return enclosedBy(text[:1], text[:1]), false
	case first == '[':
		return enclosedBy("[", "]"), false
	case isWordByte(first), first == ':', first == '@': // The last two begin a named parameter.
		length = 1
		for length < len(text) && isWordByte(text[length]) {
			length++
		}
		return length, false
	}
	return 1, false
}

func isWordByte(b byte) bool {
	return (b >= 'a' && b <= 'z') || (b >= '0' && b <= '9') || b == '_' || b == '$' || b >= 0x80
}

func unquote(token string) string { return strings.Trim(token, "'\"`[]") }
