package bench

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
)

// Floors maps a figure's Key to its lowest acceptable value. Floors are meant for ratios,
// because absolute figures depend mostly on the machine.
type Floors map[string]float64

// ReadFloors reads a file of floors.
func ReadFloors(file string) (f Floors, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	if err := json.Unmarshal(text, &f); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	if len(f) == 0 {
		return nil, fmt.Errorf("%s: no floors", file)
	}
	return f, nil
}

// Below returns the figures that are below their floor. It fails if a floor's figure was not
// measured, because a regression would otherwise go unnoticed.
func (f Floors) Below(report Report) (dropped []Figure, err error) {
	for _, key := range slices.Sorted(maps.Keys(f)) {
		i := slices.IndexFunc(report.Figures, func(figure Figure) bool { return figure.Key() == key })
		if i < 0 {
			return nil, fmt.Errorf("no figure %q was measured", key)
		}
		if report.Figures[i].Value < f[key] {
			dropped = append(dropped, report.Figures[i].atLeast(f[key]))
		}
	}
	return dropped, nil
}

// Subset returns the floors for the given figures only.
func (f Floors) Subset(figures []Figure) Floors {
	subset := Floors{}
	for _, figure := range figures {
		subset[figure.Key()] = f[figure.Key()]
	}
	return subset
}
