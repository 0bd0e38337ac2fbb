//go:build !unix

package bench

import "time"

var processStart = time.Now()

// exactProcessorTime returns the elapsed time instead, because this system has no finer count.
func exactProcessorTime() time.Duration { return time.Since(processStart) }
