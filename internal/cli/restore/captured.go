package restore

import (
	"context"
	"database/sql"
	"fmt"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
	"outlog/internal/maintenance/backups"
)

// keepCapturedTables gives the staged log the old one's copy of the captured tables, if the application's files go back
// to the backup. That copy is what the receivers know, so the next scan tells them what the restore has taken back.
func (r *restorer) keepCapturedTables(ctx context.Context, staged string, old oldLog, restored []app) {
	if len(restored) == 0 || r.keepsListedFile(restored) {
		return
	}
	if r.source.HasTable("capture_tables") && old.LogID != r.source.LogID {
		if count, _ := queryInt(ctx, staged, `SELECT count(*) FROM capture_tables`); count > 0 {
			r.printf("  Receivers will not learn what this takes back in captured tables, because the old log is gone.")
		}
		return
	}
	if !old.HasTable("capture_tables") {
		return
	}

	err := update(staged, func(db *sql.DB) error { return copyCaptureTables(ctx, db, r.place.database) })
	if err != nil {
		r.printf("  Receivers will not learn what this takes back in captured tables: %s", human.Printable(err.Error()))
	}
}

// keepsListedFile reports whether one of the backup's files that are listed by name stays as it is.
func (r *restorer) keepsListedFile(restored []app) bool {
	if r.source.isReplica() {
		return len(restored) < len(r.source.replica.apps)
	}

	count := 0
	for _, original := range r.source.manifest.Apps {
		if original.Tenant == "" {
			count++
		}
	}
	for _, a := range restored {
		if !a.isTenant {
			count--
		}
	}
	return count > 0
}

// copyCaptureTables replaces the capture's tables in one transaction, which closing db undoes after an error.
func copyCaptureTables(ctx context.Context, db *sql.DB, oldPath string) error {
	if _, err := db.ExecContext(ctx, `ATTACH ? AS old`, platform.FileURI(oldPath)+"?"+backups.ReadOnlyMode(oldPath)); err != nil {
		return err
	}
	tables, err := backups.QueryTexts(ctx, db, `SELECT name FROM old.sqlite_schema WHERE type = 'table' AND name GLOB 'capture_*'`)
	if err != nil {
		return err
	}

	script := `BEGIN;`
	for _, table := range tables {
		script += fmt.Sprintf(`DELETE FROM main.%[1]s; INSERT INTO main.%[1]s SELECT * FROM old.%[1]s;`, sqlcode.QuoteName(table))
	}
	_, err = db.ExecContext(ctx, script+`COMMIT`)
	return err
}
