//go:build !unix

package capture

import "time"

var processBegan = time.Now()

// processorTime returns the wall time since the process started, because this system's CPU times
// are too coarse to measure a scan.
func processorTime() time.Duration { return time.Since(processBegan) }
