package bench

import (
	"slices"
	"time"
)

// Report is what a run found out.
type Report struct {
	Machine Machine  `json:"machine"`
	Figures []Figure `json:"figures"`
}

// Figure is one measurement: the median of its rounds. Target and AtMost are a reference value
// for programs that read the JSON; only Floors decide whether a run fails.
type Figure struct {
	Scenario string  `json:"scenario"`
	Name     string  `json:"name"`
	Unit     string  `json:"unit"` // "x" for a ratio
	Value    float64 `json:"value"`
	Low      float64 `json:"low"` // of the rounds
	High     float64 `json:"high"`
	Target   float64 `json:"target,omitempty"` // 0: none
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

// atLeast and atMost give a figure its target.
func (f Figure) atLeast(target float64) Figure {
	f.Target = target
	return f
}

func (f Figure) atMost(target float64) Figure {
	f.Target, f.AtMost = target, true
	return f
}

// median of sorted values.
func median(v []float64) float64 {
	if n := len(v); n%2 == 0 {
		return (v[n/2-1] + v[n/2]) / 2
	}
	return v[len(v)/2]
}

// ms is a duration in milliseconds.
func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
