package appfile

import (
	"context"
	"database/sql"
	"net/url"

	"outlog/internal/base/platform"
)

// HasOpenWrite reports whether another program keeps a write transaction open on a file for a
// second. It takes the write lock for a moment, so it is meant only for the database of a test.
func HasOpenWrite(ctx context.Context, path string) (bool, error) {
	escaped := (&url.URL{Path: uriPath(platform.Absolute(path))}).EscapedPath()
	db, err := sql.Open("sqlite", "file:"+escaped+"?mode=rw&_pragma=busy_timeout(1000)")
	if err != nil {
		return false, err
	}
	defer db.Close()

	if _, err = db.ExecContext(ctx, `BEGIN IMMEDIATE; ROLLBACK`); isBusy(err) {
		return true, nil
	}
	return false, err
}
