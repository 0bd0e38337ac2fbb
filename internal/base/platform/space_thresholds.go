package platform

// This file has all thresholds of free space. A disk that fills passes them in this order:
//
//	LowBelow    health warns
//	KeptFree    new events are refused; deliveries and pruning continue
//	FullBelow   writes fail

// FullBelow is the free space, in bytes, below which a disk counts as full.
const FullBelow = 64 << 10

// DiskUse describes how a log uses its disk. The zero value is a Go program without a limit, which
// never refuses events.
type DiskUse struct {
	LeavesHeadroom bool  // true for `outlog run`, which shares the disk with its application
	MaxBytes       int64 // max_disk, or 0
	UsedBytes      int64 // what counts towards MaxBytes
}

// Headroom returns how many bytes `outlog run` leaves free for the application: 64 MiB, or a
// sixteenth of a file system below 1 GiB.
func (s Space) Headroom() int64 { return min(64<<20, s.Total/16) }

// Budget returns the log's limit, or the space that the disk allows it if that is less.
func (s Space) Budget(use DiskUse) int64 { return min(use.MaxBytes, use.UsedBytes+s.Free) }

// KeptFree returns the free space at which a log refuses new events: a sixteenth of its budget, or
// the headroom if that is more. The caller first subtracts the write-ahead log from s.Free, because
// a checkpoint copies it into the database.
func (s Space) KeptFree(use DiskUse) int64 {
	kept := s.Budget(use) / 16
	if use.LeavesHeadroom {
		return max(kept, s.Headroom())
	}
	return kept
}

// LowBelow returns the free space below which health warns: 256 MiB, or 5 % of the disk if that is
// less. A log that leaves headroom is warned at least that much again before it refuses events. A
// budget also has a warning of its own, a tenth before its end.
func (s Space) LowBelow(leavesHeadroom bool, walBytes int64) int64 {
	low := min(256<<20, s.Total/20)
	if leavesHeadroom {
		return max(low, 2*s.Headroom()+walBytes)
	}
	return low
}
