package serviceclient

import (
	"context"
	"sync/atomic"
	"time"

	"outlog/internal/base/laststart"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/store"
)

const (
	// maxUncopiedBytes is how far a command's commits may be ahead of the service's replica.
	maxUncopiedBytes = 8 << 20

	// copyTimeout is several times the interval at which the service copies the write-ahead log.
	copyTimeout = 5 * time.Second
)

// cooperateWithReplica keeps a command's pruning from outrunning the replica of the running service. The write-ahead
// log would otherwise take the space that the pruning frees.
func cooperateWithReplica(db *store.Engine) {
	if !platform.IsTrusted(laststart.Path(db.Path())) {
		return
	}
	if record, _, _ := laststart.Read(db.Path()); !record.Options.HasReplica {
		return
	}

	var isFutile atomic.Bool // A long read keeps the log from being reused, so waiting only slows the command.
	db.Gate.CopyWAL = func(ctx context.Context) (isReplicating bool) {
		if !platform.MayBeOwned(db.Path()) {
			return false
		}
		if !isFutile.Load() {
			isFutile.Store(!awaitCopy(ctx, db))
		}
		return true
	}
}

// awaitCopy reports whether the service has made a WAL checkpoint in time, as it does after a copy.
func awaitCopy(ctx context.Context, db *store.Engine) bool {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()

	for {
		wal, err := db.WAL(ctx)
		if err != nil {
			return false
		}
		if wal.Pending < maxUncopiedBytes {
			return true
		}
		if !retry.Sleep(ctx, 20*time.Millisecond) {
			return false
		}
	}
}
