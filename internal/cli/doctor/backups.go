package doctor

import (
	"context"
	"path/filepath"

	"outlog/internal/base/human"
	"outlog/internal/cli/status"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
	"outlog/internal/maintenance/backups"
	"outlog/store"
)

// examineBackups notes a log that would be lost with its disk, and backups that are never deleted. It does not
// touch their directory, whose disk may hang.
func (r Request) examineBackups(ctx context.Context, db *store.Engine, snapshot *status.Document) (findings []health.Reason, err error) {
	hasLitestreamTable, err := parked.HasTable(ctx, db.Reader(), backups.LitestreamTable)
	if err != nil {
		return nil, err
	}

	if r.Options.Backups.Dir == "" {
		hasReplica := r.Options.Replica.URL != "" || hasLitestreamTable
		if hasReplica || snapshot.Program.IsExample() { // The example has no such settings.
			return nil, nil
		}
		return []health.Reason{health.Unprotected.Reason(health.BackupStage,
			"outlog makes no backups of this log, and knows of no replica",
			"unless you back it up yourself, set backups.dir (Options.Backups in Go); see docs/reference/recovery.md")}, nil
	}

	record := backups.ReadRecord(db.Path())
	if record.Last == nil {
		return nil, nil // The node reports why.
	}
	dir := human.Printable(filepath.Dir(record.Last.Path))

	if record.Last.IsSameDisk {
		findings = append(findings, health.BackupsOnSameDisk.Reason(health.BackupStage,
			"the backups in "+dir+" are on the log's own disk",
			"use another disk, or copy them to another machine; see docs/reference/recovery.md"))
	}
	if record.Strays > 0 {
		findings = append(findings, health.BackupsKept.Reason(health.BackupStage,
			dir+" has "+human.Count(int64(record.Strays), "backup", "backups")+
				" that outlog never deletes, such as those from before a restore",
			"delete them once you need nothing from them"))
	}
	return findings, nil
}
