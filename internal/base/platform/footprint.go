package platform

import "time"

// Footprint is what a process has taken so far.
type Footprint struct {
	CPU     time.Duration // user and system time, in steps of 10 ms
	RSS     int64         // resident now, in bytes
	Own     int64         // of RSS, what is not a file's: heap, stacks and SQLite's caches
	Peak    int64         // the most that was ever resident
	Written int64         // bytes passed to write calls, for files and sockets
}
