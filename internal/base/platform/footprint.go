package platform

import "time"

// Footprint is the resource usage of a process. Sizes are in bytes.
type Footprint struct {
	CPU     time.Duration // User and system time, in steps of 10 ms.
	RSS     int64         // The current resident set size.
	Own     int64         // The anonymous part of RSS: heap, stacks and SQLite's caches.
	Peak    int64         // The highest RSS so far.
	Written int64         // The bytes passed to write calls, for files and sockets.
}
