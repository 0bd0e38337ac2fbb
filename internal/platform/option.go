package platform

import (
	"fmt"
	"time"
)

// Option gives an option that is 0 its default. It returns an error, which names the
// field, unless the option is from low to top.
func Option[T int | time.Duration](field string, value *T, usual, low, top T) error {
	if *value == 0 {
		*value = usual
	}
	if *value < low || *value > top {
		return fmt.Errorf("%s = %v, must be %v to %v", field, *value, low, top)
	}
	return nil
}
