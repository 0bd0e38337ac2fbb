package node

import (
	"context"
	"fmt"
	"os"

	"outlog/internal/base/platform"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/laststart"
	"outlog/store"
)

// pauseIfCopy keeps the copy of a data directory, such as one for staging, from repeating the deliveries of its
// original. A restore has decided that already.
func (n *Node) pauseIfCopy(ctx context.Context) error {
	if n.isRestored || n.opts.Engine.IsCommand {
		return nil
	}
	original := n.lastPath()
	if original == "" || isSameFile(original, n.db.Path()) || !backups.MayHaveLog(ctx, original, n.log.ID()) {
		return nil
	}

	err := n.db.Update(ctx, func(tx *store.Tx) error { return consumerstate.PauseAll(ctx, tx, "copied from "+original, tx.Now()) })
	if err != nil {
		return fmt.Errorf("pause the copy of %s: %w", original, err)
	}
	n.opts.logger("node").Warn("this log is a copy whose original still exists, so all deliveries are paused",
		"original", original, "advice",
		"once the original has stopped for good, or the copy has other receivers, run `outlog resume NAME` for each one in `outlog status`")
	return nil
}

// lastPath returns where the database was when a node last opened it, or "" if that is not known.
func (n *Node) lastPath() string {
	record, _, _ := laststart.Read(n.db.Path()) // An unreadable record is replaced.
	if record.Database == "" && n.opts.isSidecar() && n.opts.Engine.Sidecar.LastDir != "" {
		return DatabasePath(n.opts.Engine.Sidecar.LastDir)
	}
	return record.Database
}

func realPath(path string) string { return platform.Resolve(platform.Absolute(path)) }

func isSameFile(path, otherPath string) bool {
	info, _ := os.Stat(path) // SameFile is false for a missing file.
	otherInfo, _ := os.Stat(otherPath)
	return os.SameFile(info, otherInfo)
}
