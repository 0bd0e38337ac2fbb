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

// ratioUnit is the unit of one figure divided by another.
const ratioUnit = "x"

// newFigure summarises the values of the rounds.
func newFigure(name, unit string, values []float64) Figure {
	sorted := slices.Sorted(slices.Values(values))
	return Figure{Name: name, Unit: unit, Value: median(sorted), Low: sorted[0], High: sorted[len(sorted)-1]}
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

func median(sorted []float64) float64 {
	if n := len(sorted); n%2 == 0 {
		return (sorted[n/2-1] + sorted[n/2]) / 2
	}
	return sorted[len(sorted)/2]
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
