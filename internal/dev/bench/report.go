package bench

import (
	"slices"
	"time"
)

// Report is the result of a run.
type Report struct {
	Machine Machine  `json:"machine"`
	Figures []Figure `json:"figures"`
}

// Figure is one measurement. Value is the median of its rounds, and Low and High are the
// extremes. Target and AtMost give a goal for programs that read the JSON; only Floors can fail
// a run.
type Figure struct {
	Scenario string  `json:"scenario"`
	Name     string  `json:"name"`
	Unit     string  `json:"unit"` // "x" for a ratio
	Value    float64 `json:"value"`
	Low      float64 `json:"low"`
	High     float64 `json:"high"`
	Target   float64 `json:"target,omitempty"` // 0 if there is no goal
	AtMost   bool    `json:"at_most,omitempty"`
}

// Key names a figure in a file of floors.
func (f Figure) Key() string { return f.Scenario + ": " + f.Name }

// ratio is the unit of one figure divided by another.
const ratio = "x"

// figure summarises the values of the rounds.
func figure(name, unit string, values []float64) Figure {
	v := slices.Sorted(slices.Values(values))
	return Figure{Name: name, Unit: unit, Value: median(v), Low: v[0], High: v[len(v)-1]}
}

// atLeast returns the figure with a minimum as its goal.
func (f Figure) atLeast(target float64) Figure {
	f.Target = target
	return f
}

// atMost returns the figure with a maximum as its goal.
func (f Figure) atMost(target float64) Figure {
	f.Target, f.AtMost = target, true
	return f
}

func median(v []float64) float64 {
	if n := len(v); n%2 == 0 {
		return (v[n/2-1] + v[n/2]) / 2
	}
	return v[len(v)/2]
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
