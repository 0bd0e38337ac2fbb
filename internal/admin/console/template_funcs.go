package console

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"html/template"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/deliver/document"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
)

// templateFuncs are the functions that the templates can call.
var templateFuncs = template.FuncMap{
	// Times and durations.
	"duration":     human.Duration,
	"seconds":      func(s float64) string { return human.Duration(time.Duration(s * float64(time.Second))) },
	"milliseconds": func(ms float64) string { return human.Duration(time.Duration(ms * float64(time.Millisecond))) },
	"since":        func(now, t time.Time) string { return human.Duration(now.Sub(t)) },
	"relativeTime": formatRelativeTime,
	"shortTime":    formatShortTime,
	"utc":          formatUTC,

	// Numbers.
	"number":      func(n any) string { return human.Number(toInt64(n)) },
	"cappedCount": health.FormatCount,
	"count":       func(n any, singular, plural string) string { return human.Count(toInt64(n), singular, plural) },
	"percent":     func(v float64) string { return strconv.FormatFloat(v, 'f', 2, 64) + "%" },
	"bytes":       func(n int64) string { return strings.ReplaceAll(human.Size(n), " ", "\u00a0") },

	// Texts.
	"inlineCode":     renderInlineCode,
	"join":           strings.Join,
	"sentence":       sentence,
	"afterFirstLine": afterFirstLine,
	"response":       formatResponse,
	"payload":        func(body *document.Body) string { return formatPayload(*body) },
	"attemptSummary": attemptSummary,
	"changedCount":   formatChangedCount,
	"consumerLabel":  consumerLabel,
	"historyLabel":   func(kind string) string { return cmp.Or(historyLabels[kind], strings.ReplaceAll(kind, "_", " ")) },

	// Deliveries and health reasons.
	"timeline":         newTimeline,
	"explain":          admin.ExplainDelivery,
	"invalidRows":      func() string { return parked.InvalidRows },
	"rowStatus":        newRowStatus,
	"holdsDeletions":   holdsDeletions,
	"responseOf":       health.ResponseOf,
	"hasButton":        hasButton,
	"isAboutRows":      func(r health.Reason) bool { return r.Symptom == health.SymptomInvalidRows },
	"isAboutDeletions": func(r health.Reason) bool { return r.Symptom == health.SymptomTableEmptied },

	// Appearance.
	"stateClass":  func(state any) string { return stateClasses[fmt.Sprint(state)] },
	"reasonClass": func(r health.Reason) string { return levelClasses[max(r.Level(), health.Degraded)] },
	"sourceClass": sourceStatusClass,
	"tableClass":  tableStatusClass,
	"style":       func() template.CSS { return template.CSS(styleSheet) },
	"favicon":     favicon,
}

// A status class is the CSS class that colours an element green, yellow or red.
const (
	classGood = "good"
	classWarn = "warn"
	classBad  = "bad"
)

// symptomsWithButtons are the symptoms whose advice the pages replace with buttons.
var symptomsWithButtons = []string{
	health.SymptomNoProgress,
	health.SymptomReceiverGone,
	health.SymptomFailingEvent,
	health.SymptomDeadEvent,
	health.SymptomInvalidRows,
}

// hasButton reports whether the pages have buttons for a reason's advice. Those for the events that a release has
// held or set aside are next to their consumer's errors.
func hasButton(r health.Reason) bool {
	_, isConsumer := health.ConsumerName(r.Component)
	return slices.Contains(symptomsWithButtons, r.Symptom) || (isConsumer && r.Symptom == health.SymptomTypeUnrouted)
}

// stateClasses maps the state of a delivery, or the outcome of an attempt, to its status class.
var stateClasses = map[string]string{
	string(delivery.Delivered): classGood,
	"published":                classGood,
	string(delivery.Failing):   classWarn,
	"parked":                   classWarn,
	"postponed":                classWarn,
	string(delivery.Dead):      classBad,
	"failed":                   classBad,
}

// historyLabels maps the stored kind of a history entry to its label, where the two differ.
var historyLabels = map[string]string{
	"redriven":  "retried",
	"discarded": "gave up",
	"postponed": "failed, not counted",
}

// sentence capitalizes a clause and adds a full stop. If the clause begins with name, the name
// keeps its spelling.
func sentence(clause, name string) string {
	if clause == "" {
		return ""
	}
	if strings.HasPrefix(clause, name+" ") {
		return clause + "."
	}
	return strings.ToUpper(clause[:1]) + clause[1:] + "."
}

// formatResponse returns the first line of a response, together with its status code.
func formatResponse(status int, text string) string {
	return admin.WithStatus(status, retry.FirstLine(text))
}

func afterFirstLine(text string) string {
	return strings.TrimSpace(strings.TrimPrefix(text, retry.FirstLine(text)))
}

// toInt64 converts a template's number of any integer type.
func toInt64(n any) int64 { return reflect.ValueOf(n).Convert(reflect.TypeFor[int64]()).Int() }

func formatUTC(t time.Time) string { return t.UTC().Format(time.DateTime) }

// formatRelativeTime formats a time relative to now, with the exact time as its tooltip.
func formatRelativeTime(now, t time.Time) template.HTML {
	text := human.Duration(now.Sub(t)) + " ago"
	switch d := t.Sub(now); {
	case d > 0:
		text = "in " + human.Duration(max(d, time.Second))
	case d > -time.Second:
		text = "just now"
	}
	return template.HTML(fmt.Sprintf(`<time datetime="%s" title="%s UTC">%s</time>`,
		t.UTC().Format(time.RFC3339), formatUTC(t), text))
}

// escapeBidiControls replaces Unicode's bidirectional control characters in a page's visible
// text by \u escapes. An id could otherwise reverse the words that follow it. Tags and text
// areas stay unchanged, because forms send their content back.
func escapeBidiControls(page string) string {
	if !strings.ContainsFunc(page, func(r rune) bool { return unicode.Is(unicode.Bidi_Control, r) }) {
		return page
	}

	// The templates escape < and > in all data, so these characters always delimit a tag.
	var b strings.Builder
	var inTag, inTextArea bool
	for i, r := range page {
		switch {
		case r == '<':
			inTag = true
			inTextArea = strings.HasPrefix(page[i:], "<textarea")
		case r == '>':
			inTag = false
		case !inTag && !inTextArea && unicode.Is(unicode.Bidi_Control, r):
			fmt.Fprintf(&b, `\u%04x`, r)
			continue
		}
		b.WriteRune(r)
	}
	return b.String()
}

// formatShortTime formats t in UTC. It omits the date if that is today.
func formatShortTime(now, t time.Time) string {
	if t.UTC().Format(time.DateOnly) == now.UTC().Format(time.DateOnly) {
		return t.UTC().Format("15:04:05")
	}
	return t.UTC().Format("2006-01-02 15:04")
}

var inlineCode = regexp.MustCompile("`([^`]+)`")

// renderInlineCode renders text between backticks as code.
func renderInlineCode(text string) template.HTML {
	return template.HTML(inlineCode.ReplaceAllString(template.HTMLEscapeString(text), "<code>$1</code>"))
}

// favicon returns a green, red or yellow dot, according to the symbol that begins the page's
// title.
func favicon(v view) template.URL {
	colour := "%2317693a"
	if strings.HasPrefix(v.Title, titlePrefixes[classBad]) {
		colour = "%23b3261e"
	} else if strings.HasPrefix(v.Title, titlePrefixes[classWarn]) {
		colour = "%23d98e04"
	}

	return template.URL("data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 8 8'>" +
		"<circle cx='4' cy='4' r='4' fill='" + colour + "'/></svg>")
}

// contentSecurityPolicy only allows the console's own style sheet and script, whatever an
// event's text contains.
var contentSecurityPolicy = func() string {
	sum := sha256.Sum256([]byte(styleSheet))
	return "default-src 'none'; style-src 'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) +
		"'; script-src 'self'; connect-src 'self'; img-src data:; " +
		"base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
}()
