package health

import (
	"slices"

	"outlog/internal/health/rules"
)

// Level says how urgent a reason is. It is the public API's counterpart of rules.Level.
type Level int

// The levels, from best to worst.
const (
	OK       = Level(rules.OK)
	Degraded = Level(rules.Degraded) // Messages and the manual call it "warning".
	Critical = Level(rules.Critical)
)

// Level returns how urgent the reason is.
func (r Reason) Level() Level {
	switch {
	case r.NotReady:
		return Critical
	case r.Severity == Problem || r.Lasting:
		return Degraded
	}
	return OK
}

// WorstLevel returns the worst level in a list.
func WorstLevel(reasons []Reason) Level {
	worst := OK
	for _, r := range reasons {
		worst = max(worst, r.Level())
	}
	return worst
}

// NeedingAttention returns the reasons whose level is not OK.
func NeedingAttention(reasons []Reason) []Reason {
	return slices.DeleteFunc(slices.Clone(reasons), func(r Reason) bool { return r.Level() == OK })
}

// LevelLabel returns the label that is printed before a reason. WARNING and CRITICAL are the words
// that Nagios uses.
func LevelLabel(l Level) string {
	return [...]string{OK: "NOTE", Degraded: "WARNING", Critical: "CRITICAL"}[l]
}
