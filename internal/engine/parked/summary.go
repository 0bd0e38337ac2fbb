package parked

import (
	"encoding/json"
	"html"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"outlog/internal/base/retry"
)

// Lists show an error by its Summary. Failures with a response are grouped by that same line, apart from
// the ids in it, and a group's Label is what the summaries of its members have in common.

// These limit how much of a response a summary shows. The limit in words usually applies first, so
// responses that differ only in the length of an id are cut at the same word.
const (
	summaryWords = 20
	summaryRunes = 200
)

// Summary shortens a stored error to one line: its first line, followed by the main message of the
// receiver's response. A failed command has that at the end of its output.
func Summary(text string) string {
	outcome, response, _ := strings.Cut(text, "\n")
	if endOfCommand.MatchString(outcome) {
		response = lastLines(strings.TrimSpace(response))
	}
	return summarize(outcome, response)
}

// groupedLine is the line from which an error's fingerprint is made. Fingerprints are stored, so it has the start of a
// command's output, too.
func groupedLine(text string) string {
	outcome, response, _ := strings.Cut(text, "\n")
	return summarize(outcome, response)
}

func summarize(outcome, response string) string {
	words := strings.Fields(messageOf(strings.TrimSpace(response)))
	if len(words) == 0 {
		return outcome
	}

	message := []rune(strings.Join(words[:min(len(words), summaryWords)], " "))
	if len(words) > summaryWords || len(message) > summaryRunes {
		message = append(message[:min(len(message), summaryRunes)], '…')
	}

	if outcome == "" {
		return string(message)
	}
	return outcome + ": " + string(message)
}

var (
	// endOfCommand matches the first line of the stored error of a command that has run.
	endOfCommand = regexp.MustCompile(`^(exit status |signal: |stopped by outlog)`)

	// stackLine matches what Node, Java, Ruby and PHP print after an error's message.
	stackLine = regexp.MustCompile(`^(\s+(at |from |\.\.\. \d+ more|thrown in |\w+: )|#\d+ |Stack trace:|Node\.js v|}?\s*$)`)
)

// lastLines returns the last lines of a command's output that fit into a summary, without a stack trace. Output that
// is one document stays whole.
func lastLines(output string) string {
	if strings.HasPrefix(output, "<") || json.Valid([]byte(output)) {
		return output
	}

	lines := slices.DeleteFunc(strings.Split(output, "\n"), stackLine.MatchString)
	isGoPanic := func(line string) bool { return strings.HasPrefix(line, "panic: ") }
	if index := slices.IndexFunc(lines, isGoPanic); index >= 0 {
		return lines[index]
	}
	if len(lines) == 0 {
		return output
	}

	first := len(lines) - 1
	if strings.HasPrefix(lines[first], "{") || strings.Contains(output, pythonTraceback) {
		return lines[first]
	}
	for ; first > 0; first-- {
		longer := strings.Join(lines[first-1:], " ")
		if len(strings.Fields(longer)) > summaryWords || utf8.RuneCountInString(longer) > summaryRunes {
			break
		}
	}
	return strings.Join(lines[first:], "\n")
}

const pythonTraceback = "Traceback (most recent call last):"

// messageOf returns the part of a response that names the error, or all of it if its format has no such part.
func messageOf(response string) string {
	switch {
	case strings.HasPrefix(response, "<"):
		return titleOf(response)
	case strings.HasPrefix(response, "{"), strings.HasPrefix(response, "["):
		return jsonMessageOf(response)
	case strings.Contains(response, pythonTraceback): // Python names the exception last
		return response[strings.LastIndexByte(response, '\n')+1:]
	}
	return response
}

var (
	titlePatterns = []*regexp.Regexp{
		regexp.MustCompile(`(?i)<title[^>]*>([^<]*)</title`),
		regexp.MustCompile(`(?i)<h1[^>]*>([^<]*)</h1`),
	}
	htmlPage = regexp.MustCompile(`(?i)^<(!doctype html|html)`)
)

// titleOf returns the title of an HTML page, or else its heading.
func titleOf(markup string) string {
	for _, title := range titlePatterns {
		found := title.FindStringSubmatch(markup)
		if found != nil && strings.TrimSpace(found[1]) != "" {
			return html.UnescapeString(found[1])
		}
	}

	if htmlPage.MatchString(markup) {
		return "an HTML page"
	}
	return markup
}

// jsonMessages match the members in which APIs describe an error, the most specific first.
var jsonMessages = []*regexp.Regexp{
	jsonMemberPattern("msg"),
	jsonMemberPattern("message"),
	jsonMemberPattern("detail"),
	jsonMemberPattern("error_description"),
	jsonMemberPattern("error"),
	jsonMemberPattern("title"),
}

// jsonMemberPattern matches a JSON member whose value is a string that is not empty.
func jsonMemberPattern(key string) *regexp.Regexp {
	return regexp.MustCompile(`"` + key + `"\s*:\s*("(?:[^"\\]|\\.)+")`)
}

// jsonMessageOf returns the message of a JSON document. It does not parse the document, because a long one
// is stored without its middle.
func jsonMessageOf(document string) string {
	for _, pattern := range jsonMessages {
		found := pattern.FindStringSubmatch(document)
		var message string
		if found != nil && json.Unmarshal([]byte(found[1]), &message) == nil {
			return message
		}
	}
	return document
}

var mailAddress = regexp.MustCompile(`[\pL\pN._+-]+@[\pL\pN.-]+`)

// responseFingerprint returns the fingerprint of an error that has a response. A mail address counts as an id.
func responseFingerprint(status int, text string) string {
	return retry.Fingerprint(status, mailAddress.ReplaceAllString(groupedLine(text), "0"))
}

// wildcard stands for the text in which the members of a group differ.
const wildcard = "*"

// Label describes a group of errors. The zero value has no members.
type Label struct {
	parts []string
}

// Add adds a stored error to the group.
func (l *Label) Add(text string) { l.addLine(Summary(text)) }

// AddSimilar is like Add, for an error that stands for all errors with the same fingerprint. It
// puts * in place of each part that the fingerprint ignores, such as an id, so that the label fits
// all of them.
func (l *Label) AddSimilar(text string, status int, fingerprint string) {
	line := Summary(text)
	fingerprintIgnoresResponse := fingerprint != responseFingerprint(status, text)
	if fingerprintIgnoresResponse || line != groupedLine(text) {
		line = Summary(retry.FirstLine(text) + "\n" + wildcard)
	}
	l.addLine(retry.Pattern(status, mailAddress.ReplaceAllString(line, wildcard)))
}

func (l *Label) addLine(line string) {
	if l.parts == nil {
		l.parts = splitWords(line)
		return
	}
	l.parts = commonParts(l.parts, splitWords(line))
}

// String returns the members' summary, with * wherever they differ.
func (l *Label) String() string { return strings.Join(l.parts, "") }

// commonParts merges two lines that are split into words, with a wildcard where they differ. Lines
// of equal length are compared word by word, and the result overwrites the first argument. Other
// lines keep only their common beginning and end.
func commonParts(a, b []string) []string {
	if len(a) == len(b) {
		for i := range a {
			if a[i] != b[i] {
				a[i] = wildcard
			}
		}
		return a
	}

	shorter := min(len(a), len(b))
	head := 0
	for head < shorter && a[head] == b[head] {
		head++
	}
	tail := 0
	for head+tail < shorter && a[len(a)-1-tail] == b[len(b)-1-tail] {
		tail++
	}

	return slices.Concat(a[:head], []string{wildcard}, a[len(a)-tail:])
}

// splitWords returns the words of a line, and each character between them.
func splitWords(line string) []string {
	parts := []string{}
	for line != "" {
		end := strings.IndexFunc(line, separatesWords)
		switch end {
		case -1:
			end = len(line)
		case 0:
			_, end = utf8.DecodeRuneInString(line)
		}
		parts = append(parts, line[:end])
		line = line[end:]
	}
	return parts
}

func separatesWords(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.@", r)
}
