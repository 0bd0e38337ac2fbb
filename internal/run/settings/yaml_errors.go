package settings

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v4"
)

const (
	spaceAfterColon = "a value has a space after a colon; " +
		"remove the space, as in env:NAME, or put quotes around the value"
	expectedKeyAndValue = "expected key: value, with a space after the colon"
	wrongIndentation    = "this line is not indented like its neighbours; all keys of a mapping must begin in the same column"
	unrenderedTemplate  = "{{ }} belongs to a template that was not rendered; for an environment variable, write ${NAME}"
	invisibleCharacter  = "there is an invisible character here; remove it"
	useBlockForCommand  = "write `command: |`, and the command indented on the next line"
	noSuchAnchor        = "no anchor of this name is defined above; " + starNeedsQuotes
	starKeyNeedsQuotes  = `a key that begins with * needs quotes, as in "*": PUT`
	starNeedsQuotes     = `a value that begins with * needs quotes: "*"`
	cronNeedsQuotes     = `YAML misreads the * of a cron expression; put it in quotes, as in "*/15 * * * *"`
)

var nestedTooDeeply = fmt.Sprintf("lists and mappings are nested more than %d levels deep; "+
	"check the brackets and the indentation", maxNesting)

// lineAdvice has the mistakes that the text of a line shows, once YAML has refused that line. The first match applies.
var lineAdvice = []struct {
	pattern *regexp.Regexp
	advice  string
}{
	{regexp.MustCompile(`\bcron:\s+\*`), `a value that begins with * needs quotes, as in cron: "*/5 * * * *"`},
	{regexp.MustCompile(`(^|[{,])\s*\*[\w.*-]*\s*:`), starKeyNeedsQuotes},
	{regexp.MustCompile(`:\s+\*(/|,\d|\s+[\d*])|\d,\*/\d`), cronNeedsQuotes},
	{regexp.MustCompile(`[\[{,]\s*([\w-]+:\s+)?[^"'\s]*\$\{`), `inside { } or [ ], a value with ${NAME} needs quotes: "${NAME}"`},
	{regexp.MustCompile(`:\s+(env|file):\s`), spaceAfterColon},
	{regexp.MustCompile(`\{\{`), unrenderedTemplate},
	{regexp.MustCompile(`[\[,]\s*-\s*[,\]]`), `inside [ ], a single dash needs quotes: "-"`},
	{regexp.MustCompile("(:\\s|[,[])\\s*([@`%]|[>|]\\s*[^-+\\d\\s#])"), "a value that begins with >, |, @, % or ` needs quotes"},
	{regexp.MustCompile(`[\]}"']#`), "a comment needs a space before its #"},
}

var (
	// commandWithValue matches a line on which the key command has its value.
	commandWithValue = regexp.MustCompile(`^\s*command:\s+\S`)
	// commandWithList matches such a line if its value is meant as a list.
	commandWithList = regexp.MustCompile(`^\s*command:\s+\[.*,.*\]\s*(#.*)?$`)
	// lineWithoutKey matches a line that begins like a key, but lacks the colon or the space after it.
	lineWithoutKey = regexp.MustCompile(`^\s*[\w.-]+(:\S|\s+[^\s:]|\s*$)`)
)

// explainSyntaxError returns where a syntax error of the YAML library is, and a text that says what to do. The text
// never quotes the file, which may have a password.
func explainSyntaxError(err error, file string) (at position, text string) {
	syntaxErr, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return position{}, err.Error()
	}
	lines := strings.Split(file, "\n")
	message, context := syntaxErr.Message, syntaxErr.ContextMsg

	// The library reports where it gave up, but these mistakes are where the key or the value begins.
	at = position{syntaxErr.Mark.Line, syntaxErr.Mark.Column}
	lacksColon := strings.Contains(message, "expected ':'")
	lacksQuote := strings.Contains(context, "quoted scalar") && strings.Contains(message, "unexpected")
	lacksBracket := strings.Contains(context, "flow") && syntaxErr.ContextMark.Line < at.line && !isInsideLine(lines, at)
	if lacksColon || lacksQuote || lacksBracket {
		at = position{syntaxErr.ContextMark.Line, syntaxErr.ContextMark.Column}
	}
	line := lineAt(lines, at.line)
	isSecondColon := strings.Contains(message, "mapping values are not allowed")
	isInCommand := commandWithValue.MatchString(line) && !commandWithList.MatchString(line) && at.column > len(indentOf(line))+1
	isInEscape := strings.Contains(message, "escape") || strings.Contains(message, "hexadecimal")

	switch {
	case at.line == 0:
		return at, message
	case strings.Contains(message, "max depth"):
		return at, nestedTooDeeply
	case strings.Contains(indentOf(line), "\t"):
		return at, "this line is indented with a tab; YAML allows only spaces"
	case isInEscape && isInCommand:
		return at, message + "; " + backslashAdvice + ", or " + useBlockForCommand
	case isInEscape:
		return at, message + "; " + backslashAdvice
	case lacksQuote && strings.Contains(line, `\`):
		return at, "the quote is not closed; " + backslashAdvice
	case lacksQuote:
		return at, "the quote is not closed"
	case lacksColon:
		return at, expectedKeyAndValue
	case isSecondColon && isAfterFirstWord(line, at):
		return explainContinuedText(lines, at.line)
	case isInCommand:
		return at, "YAML cannot read this command; " + useBlockForCommand
	}

	for _, mistake := range lineAdvice {
		if mistake.pattern.MatchString(line) {
			return at, mistake.advice
		}
	}

	switch {
	case strings.Contains(message, "unknown anchor"):
		return at, noSuchAnchor // The library's message has the name, which may be a password that begins with *.
	case strings.Contains(context, "alias"):
		return at, starNeedsQuotes
	case isSecondColon:
		return at, "put quotes around a value that contains a colon and a space"
	case lacksBracket:
		return at, "the bracket is not closed"
	case strings.Contains(context, "flow") && strings.TrimSpace(line) == "":
		return at, "the file ends inside brackets; close them"
	case strings.Contains(context, "block") && at.column > len(indentOf(line))+1:
		return at, "YAML cannot read the rest of this line; check the quotes and brackets here and above"
	case strings.Contains(context, "block"):
		return at, wrongIndentation
	}
	return at, message
}

// explainContinuedText explains a key that YAML has read as the rest of the text on the line before it. Either that
// line lacks its colon, or the key is indented too far.
func explainContinuedText(lines []string, keyLine int) (at position, text string) {
	for number := keyLine - 1; number > 0; number-- {
		line := lineAt(lines, number)
		if lineWithoutKey.MatchString(line) && !strings.HasPrefix(strings.TrimSpace(line), "- ") {
			return position{number, len(indentOf(line)) + 1}, expectedKeyAndValue
		}
		if strings.TrimSpace(line) != "" {
			break
		}
	}
	return position{keyLine, len(indentOf(lineAt(lines, keyLine))) + 1}, wrongIndentation
}

// isAfterFirstWord reports whether a position is that of the first colon of its line.
func isAfterFirstWord(line string, at position) bool {
	key, _, _ := strings.Cut(line, ":")
	return len([]rune(key))+1 == at.column
}

// isInsideLine reports whether a position is behind the key with which its line begins.
func isInsideLine(lines []string, at position) bool {
	line := lineAt(lines, at.line)
	return at.column > len(indentOf(line))+1 && !isAfterFirstWord(line, at)
}

// lineAt returns a line by its number, or "" if the file has no such line.
func lineAt(lines []string, number int) string {
	if number < 1 || number > len(lines) {
		return ""
	}
	return lines[number-1]
}

func indentOf(line string) string { return line[:len(line)-len(strings.TrimLeft(line, " \t"))] }
