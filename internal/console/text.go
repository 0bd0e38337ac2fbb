package console

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"html/template"
	"net/url"
	"strconv"
	"strings"
	"time"

	"outlog/internal/admin"
)

// functions format values in the templates.
var functions = template.FuncMap{
	"age":    func(seconds float64) string { return span(time.Duration(seconds * float64(time.Second))) },
	"since":  func(now, t time.Time) string { return span(now.Sub(t)) },
	"utc":    func(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05") },
	"clock":  clock,
	"number": number,
	"bytes":  size,
	"int":    func(n int64) int { return int(n) },
	"path":   url.PathEscape,
	"prose":  prose,
	"body":   func(b *admin.Body) string { return text(*b) },
	"fate":   func(state string) string { return fates[state] },
	"chart":  chart,
	"scale":  scale,
	"style":  func() template.CSS { return template.CSS(style) },
	"icon":   icon,
	// events is the data of the template of that name.
	"events": func(root string, list []admin.Event) any {
		return struct {
			Root   string
			Events []admin.Event
		}{root, list}
	},
}

// fates say what became of an event at a consumer that has not parked it.
var fates = map[string]string{
	"applied":     "has handled it",
	"discarded":   "will not handle it: a person gave it up",
	"skipped":     "left it out",
	"pending":     "has not come to it yet",
	"passed_over": "takes no events of this type, or began later",
}

// span formats a duration for people, with at most two units.
func span(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%02dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd", int(d.Hours()/24))
}

// clock is a time of the last day without its date.
func clock(now, t time.Time) string {
	if now.Sub(t) < 24*time.Hour {
		return t.UTC().Format("15:04:05")
	}
	return t.UTC().Format("2006-01-02 15:04")
}

// number groups the digits of an integer by thousands.
func number(n any) string {
	digits := fmt.Sprint(n)
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// size is a number of bytes to two places at least, -1 for one that is not known.
func size(n int64) string {
	if n < 0 {
		return "?"
	}
	value, unit := float64(n), 0
	for ; value >= 1024 && unit < 4; unit++ {
		value /= 1024
	}
	places := 1
	if value >= 100 || unit == 0 {
		places = 0
	}
	return strconv.FormatFloat(value, 'f', places, 64) + "\u00a0" + []string{"B", "KiB", "MiB", "GiB", "TiB"}[unit]
}

// prose renders text between backticks as code.
func prose(text string) template.HTML {
	var b strings.Builder
	for i, part := range strings.Split(text, "`") {
		part = template.HTMLEscapeString(part)
		if i%2 == 1 {
			part = "<code>" + part + "</code>"
		}
		b.WriteString(part)
	}
	return template.HTML(b.String())
}

// icon is a dot for the browser's tab: red when writes or events stand still.
func icon(f frame) template.URL {
	colour := "%2317693a"
	if strings.HasPrefix(f.Title, "✗") {
		colour = "%23b3261e"
	}
	return template.URL("data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 8 8'><circle cx='4' cy='4' r='4' fill='" + colour + "'/></svg>")
}

// policy lets a page use its own style sheet and script, and nothing else, whatever an
// event's text contains.
var policy = func() string {
	sum := sha256.Sum256([]byte(style))
	return "default-src 'none'; style-src 'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) +
		"'; script-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
}()
