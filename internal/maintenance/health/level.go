package health

import (
	"slices"

	"outlog/internal/maintenance/health/rules"
)

// Level is rules.Level as programs know it from Reason.Level.
type Level int

// The levels, from best to worst.
const (
	OK       = Level(rules.OK)
	Degraded = Level(rules.Degraded) // people read it as "warning"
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

// LevelOf returns the worst level in a list.
func LevelOf(list []Reason) Level {
	worst := OK
	for _, r := range list {
		worst = max(worst, r.Level())
	}
	return worst
}

// Urgent returns the reasons that need attention: those whose level is not OK.
func Urgent(list []Reason) []Reason {
	return slices.DeleteFunc(slices.Clone(list), func(r Reason) bool { return r.Level() == OK })
}

// Word returns the word that introduces a reason of a level. Those above OK are the words of Nagios.
func Word(l Level) string {
	return [...]string{OK: "NOTE", Degraded: "WARNING", Critical: "CRITICAL"}[l]
}
