package appfile

import (
	"context"
	"database/sql"

	"outlog/internal/base/platform"
)

// HasOpenWrite reports whether another program keeps a write transaction open on a file for a
// second. It takes the write lock for a moment, so it is meant only for the database of a test.
func HasOpenWrite(ctx context.Context, path string) (bool, error) {
	defer platform.UseDatabase(platform.RealPath(path))()

	db, err := sql.Open("sqlite", platform.FileURI(path)+"?mode=rw&_pragma=busy_timeout(1000)")
	if err != nil {
		return false, err
	}
	defer db.Close()

	if _, err = db.ExecContext(ctx, `BEGIN IMMEDIATE; ROLLBACK`); isBusy(err) {
		return true, nil
	}
	return false, err
}
