package program

import (
	"cmp"
	"regexp"
)

// phrase is a wording of the engine, and what a program says instead.
type phrase struct {
	engine *regexp.Regexp
	own    string
}

// targetPhrases match more than one word, because a user's target, table or file may be called consumer.
var targetPhrases = []phrase{
	{regexp.MustCompile(`^consumer (is backing off|is blocked|resumed$|skips earlier|\S+: )`), "target $1"},
	{regexp.MustCompile(`\bconsumer (does not move|takes an event type|\S+ has not read past)`), "target $1"},
	{regexp.MustCompile(`\bthe consumers read\b`), "the targets read"},
	{regexp.MustCompile(`^event failed and is parked$`), "delivery failed and will be retried"},
	{regexp.MustCompile(`(position \d+) is parked at\b`), "$1 is not yet delivered to"},
	{regexp.MustCompile(`^external effects (did not end in time; they are cut off and) called`), "deliveries $1 sent"},
}

var targetTerms = map[string]string{"consumer": "target", "redriven": "retried"}

// Say rewords a sentence of the engine, for a log line or a finding.
func (w Words) Say(text string) string {
	for _, p := range w.phrases {
		text = p.engine.ReplaceAllString(text, p.own)
	}
	return text
}

// Term returns the word for one of the engine's keys or values. Output that programs read keeps the original.
func (w Words) Term(name string) string { return cmp.Or(w.terms[name], name) }
