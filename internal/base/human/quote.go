package human

import (
	"fmt"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Printable returns s, quoted if a terminal could act on it.
func Printable(s string) string {
	if !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.QuoteToGraphic(s)
	}
	return s
}

// Word writes text as one word for this system's shells.
func Word(text string) string {
	if runtime.GOOS == "windows" {
		return windowsShellQuote(text)
	}
	return UnixWord(text)
}

// isPlain reports whether text is a word of letters, digits and the given signs.
func isPlain(text, symbols string) bool {
	return text != "" && !strings.ContainsFunc(text, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(symbols, r)
	})
}

// windowsShellQuote writes text as one word for both cmd and PowerShell. A character that either of them
// acts on between double quotes becomes an expression, which PowerShell reads and cmd leaves alone.
func windowsShellQuote(text string) string {
	if isPlain(text, `\/._-+:`) {
		return text
	}
	var b strings.Builder
	for _, r := range text {
		if unicode.IsPrint(r) && !strings.ContainsRune("\"“”„$%!`", r) {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, "$([char]%d)", unit)
		}
	}
	trailingBackslashes := text[len(strings.TrimRight(text, `\`)):] // backslashes before the closing quote count half
	return `"` + b.String() + trailingBackslashes + `"`
}

// UnixWord writes text as one word for a Unix shell. Characters that a terminal may act
// on, or that would end a command in a text for people, become octal escapes,
// which bash, zsh and ksh read.
func UnixWord(text string) string {
	if isPlain(text, "/._-+,:@%") {
		return text
	}
	if Printable(text) == text && !strings.Contains(text, "`") {
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	var b strings.Builder
	for _, c := range []byte(text) {
		fmt.Fprintf(&b, `\%03o`, c)
	}
	return "$'" + b.String() + "'"
}

// suggestedCommand is a command line of outlog in a text for people, with the words that place it on
// another machine if they follow.
var suggestedCommand = regexp.MustCompile("`outlog [a-z][^`]*`( at the site| at headquarters)?")

// InDir adds --dir to each command line of outlog in a text, so that it can be pasted wherever the
// reader is. It skips a line that has one, or is followed by "at the site" or "at headquarters", and the
// command init, which has no such flag.
func InDir(text, dir string) string {
	return suggestedCommand.ReplaceAllStringFunc(text, func(line string) string {
		isForOtherMachine := !strings.HasSuffix(line, "`")
		takesNoDirFlag := strings.Contains(line, " --help") || strings.HasPrefix(line, "`outlog init")
		if isForOtherMachine || takesNoDirFlag || strings.Contains(line, " --dir ") {
			return line
		}
		return strings.TrimSuffix(line, "`") + " --dir " + Word(dir) + "`"
	})
}

// WithoutDir undoes InDir, for a text from a process with another working directory.
func WithoutDir(text string) string {
	return suggestedCommand.ReplaceAllStringFunc(text, func(line string) string {
		if command, _, has := strings.Cut(line, " --dir "); has && strings.HasSuffix(line, "`") {
			return command + "`"
		}
		return line
	})
}
