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

// Printable makes s safe to show in a terminal. It quotes s if it has unprintable characters.
func Printable(s string) string {
	if !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.QuoteToGraphic(s)
	}
	return s
}

// ShellQuote quotes text as a single argument for this operating system's shells.
func ShellQuote(text string) string {
	if runtime.GOOS == "windows" {
		return windowsShellQuote(text)
	}
	return UnixShellQuote(text)
}

// isPlain reports whether text is not empty, and has only letters, digits and the given symbols.
func isPlain(text, symbols string) bool {
	return text != "" && !strings.ContainsFunc(text, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(symbols, r)
	})
}

// windowsShellQuote quotes text as a single argument for both cmd and PowerShell. If either shell
// would interpret a character inside double quotes, the character becomes $([char]N). PowerShell
// expands that, and in cmd it is harmless.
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

	// Backslashes before the closing quote must be doubled.
	trailingBackslashes := text[len(strings.TrimRight(text, `\`)):]
	return `"` + b.String() + trailingBackslashes + `"`
}

// UnixShellQuote quotes text as a single argument for a Unix shell.
func UnixShellQuote(text string) string {
	if isPlain(text, "/._-+,:@%") {
		return text
	}
	if Printable(text) == text && !strings.Contains(text, "`") {
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}

	// Unprintable characters are unsafe in a terminal, and a backtick would seem to end a command
	// that a message suggests. Use octal escapes, which bash, zsh and ksh understand.
	var b strings.Builder
	for _, c := range []byte(text) {
		fmt.Fprintf(&b, `\%03o`, c)
	}
	return "$'" + b.String() + "'"
}

// suggestedCommand matches an outlog command in backticks. The match includes a following phrase
// that says to run the command on another machine.
var suggestedCommand = regexp.MustCompile("`outlog [a-z][^`]*`( at the site| at headquarters)?")

// AddDirFlag adds --dir to each outlog command that a message suggests, so that the command works
// from any directory. It skips commands that have the flag, do not accept it, or are meant for
// another machine.
func AddDirFlag(text, dir string) string {
	return suggestedCommand.ReplaceAllStringFunc(text, func(line string) string {
		isForOtherMachine := !strings.HasSuffix(line, "`")
		takesNoDirFlag := strings.Contains(line, " --help") || strings.HasPrefix(line, "`outlog init")
		if isForOtherMachine || takesNoDirFlag || strings.Contains(line, " --dir ") {
			return line
		}
		return strings.TrimSuffix(line, "`") + " --dir " + ShellQuote(dir) + "`"
	})
}

// RemoveDirFlag undoes AddDirFlag. Use it on a message from a process that may have another working
// directory.
func RemoveDirFlag(text string) string {
	return suggestedCommand.ReplaceAllStringFunc(text, func(line string) string {
		if command, _, has := strings.Cut(line, " --dir "); has && strings.HasSuffix(line, "`") {
			return command + "`"
		}
		return line
	})
}
