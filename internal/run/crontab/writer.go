package crontab

import (
	"encoding/json/jsontext"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

const header = `# Unlike cron, outlog also passes its own variables on, never overlaps two runs of a job, makes up
# for the latest missed time (see expires), and ends a run after 24 hours (see timeout).
schedules:
`

// job is a converted line.
type job struct {
	name, cron  string
	line, input string
	env         map[string]string
	isList      bool // The command is written as a list that begins with the SHELL of env.
}

// writer writes the entries below the key schedules.
type writer struct {
	body      strings.Builder
	lastEnv   map[string]string // the variables of the last job
	envAnchor string            // the anchor of lastEnv
}

// comment writes a line that begins with #.
func (w *writer) comment(line string) {
	words := strings.FieldsFunc(strings.ToValidUTF8(line, "?"), isUnprintable)
	fmt.Fprintf(&w.body, "  %s\n", strings.Join(words, " "))
}

func (w *writer) job(j job) {
	fmt.Fprintf(&w.body, "  %s:\n", quote(j.name))
	w.key("cron", quote(j.cron))
	if zone := j.env["CRON_TZ"]; zone != "" {
		w.key("timezone", quoteUnexpanded(zone))
	}

	switch {
	case j.isList:
		w.key("command", fmt.Sprintf("[%s, -c, %s]", quoteUnexpanded(j.env["SHELL"]), quote(j.line)))
	case strings.ContainsFunc(j.line, needsQuotes):
		w.key("command", quote(j.line))
	default:
		w.key("command", "|-\n      "+j.line)
	}

	if j.input == "" {
		w.key("body", `'""' # no input`)
	} else {
		expression, _ := jsontext.AppendQuote(nil, j.input) // The text is valid UTF-8.
		w.key("body", quote(string(expression)))
	}

	if home := j.env["HOME"]; home != "" {
		w.key("workdir", quoteUnexpanded(home))
	}
	w.env(j)
}

// env writes a job's variables, or refers to an earlier job that has the same.
func (w *writer) env(j job) {
	if maps.Equal(j.env, w.lastEnv) {
		w.key("env", "*"+w.envAnchor)
		return
	}

	w.lastEnv = j.env
	w.envAnchor = j.name + "-env"
	w.key("env", "&"+w.envAnchor)
	for _, name := range slices.Sorted(maps.Keys(j.env)) {
		fmt.Fprintf(&w.body, "      %s: %s\n", quote(name), quoteUnexpanded(j.env[name]))
	}
}

func (w *writer) key(name, value string) { fmt.Fprintf(&w.body, "    %s: %s\n", name, value) }

func isUnprintable(char rune) bool { return char != '\t' && !strconv.IsPrint(char) }

// needsQuotes reports whether outlog.yaml may refuse a character outside quotes, as it does a typographic quote.
func needsQuotes(char rune) bool {
	return isUnprintable(char) || (char > unicode.MaxASCII && unicode.Is(unicode.Quotation_Mark, char))
}

var (
	// plainText matches a text that needs no quotes in YAML, unless it is a keyword.
	plainText = regexp.MustCompile(`^[A-Za-z/][\w/.-]*$`)
	keyword   = regexp.MustCompile(`(?i)^(null|true|false|yes|no|on|off)$`)
)

// quote returns a text as a YAML scalar on one line.
func quote(text string) string {
	switch {
	case plainText.MatchString(text) && !keyword.MatchString(text):
		return text
	case strings.Contains(text, `"`) && !strings.ContainsFunc(text, isUnprintable):
		return "'" + strings.ReplaceAll(text, "'", "''") + "'"
	}
	return strconv.Quote(text) // YAML has all of Go's escapes.
}

// quoteUnexpanded is quote for a value in which outlog would expand ${NAME}, as cron does not.
func quoteUnexpanded(text string) string { return quote(strings.ReplaceAll(text, "${", "$${")) }
