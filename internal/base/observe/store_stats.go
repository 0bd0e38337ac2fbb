package observe

import "time"

// WriterStats contains metrics about the database's write transactions since Open.
type WriterStats struct {
	// Waiting is the number of Update calls that are waiting for their turn, behind other
	// calls or behind other connections to the file.
	Waiting int
	// Failed counts the transactions that could not be begun or committed.
	Failed int64
	// Commits and Groups are histograms with one value for each successful commit:
	//   - Commits records its duration in seconds, including the fsync.
	//   - Groups records how many Update calls shared it.
	Commits, Groups Snapshot
	// Holds is a histogram of the duration of Update callbacks, in seconds. All other
	// writers wait while a callback runs.
	Holds Snapshot
	// Slow counts the Update callbacks that took longer than 50 ms. The key is the
	// callback's name, as DB.Holder reports it.
	Slow map[string]int64
}

// WAL is the state of the write-ahead log.
type WAL struct {
	// Bytes is the size of the write-ahead log on disk, or 0 if there is none.
	Bytes int64 `json:"bytes"`
	// Pending is the number of bytes that are not yet copied into the database file. It is
	// -1 on a read-only file system, where SQLite does not report it.
	Pending int64 `json:"pending_bytes"`
	// CheckpointedAt is when a program last moved pages into the database file.
	CheckpointedAt time.Time `json:"checkpointed_at"`
	// Oldest is the longest-running read of this process, or nil if there is none. The
	// write-ahead log cannot be reset until that read ends.
	Oldest *Reading `json:"oldest_reading"`
}

// Reading describes a query or read transaction of this process that is still open.
type Reading struct {
	Since time.Time `json:"since"`
	// Query is the text of the query. For a transaction, it is the first query.
	Query string `json:"query"`
}
