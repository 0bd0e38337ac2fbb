//go:build !unix

package capture

import "time"

var processBegan = time.Now()

// processorTime returns how long the process has run, because this system's processor times are
// too coarse for a scan.
func processorTime() time.Duration { return time.Since(processBegan) }
