package intake

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Closing is the safe way to delete a tenant. `outlog tenants close` stores a request in the log's
// database. The service then imports the file's last rows, removes the tenant, and does not touch
// the file again unless it changes.

// closeRequest is a row of intake_closings. The service completes it by setting either fileVersion,
// on success, or failure.
type closeRequest struct{ tenant, fileVersion, failure string }

func (c closeRequest) isPending() bool { return c.fileVersion == "" && c.failure == "" }

func readCloseRequests(ctx context.Context, q store.Querier, where string, args ...any) ([]closeRequest, error) {
	scan := func(rows *sql.Rows, c *closeRequest) error { return rows.Scan(&c.tenant, &c.fileVersion, &c.failure) }
	return store.All(ctx, q, scan, `SELECT tenant, file, error FROM intake_closings WHERE `+where, args...)
}

func readPendingCloseRequests(ctx context.Context, db *store.Engine) ([]closeRequest, error) {
	return readCloseRequests(ctx, db.Reader(), `file = '' AND error = ''`)
}

// fileVersion returns a text that changes with each commit to a file. It is "" if there is no file.
func fileVersion(path string) string {
	info, err := os.Stat(path)
	if err != nil {
		return ""
	}

	version := fmt.Sprint(platform.FileID(path), " ", info.Size(), " ", info.ModTime().UnixNano())
	wal, err := os.Stat(platform.Resolve(path) + "-wal")
	if err != nil {
		return version
	}
	if wal.Size() > 0 {
		version += fmt.Sprint(" ", wal.Size(), " ", wal.ModTime().UnixNano())
	}
	return version
}

// hasPendingCloseRequest reports whether a command is waiting for a tenant to be closed.
func (t *Tenants) hasPendingCloseRequest(ctx context.Context) bool {
	requests, _ := readPendingCloseRequests(ctx, t.db) // The next scan reports an error.
	return len(requests) > 0
}

// excludeClosed keeps outlog from reopening the files that `outlog tenants close` has released, by
// deleting them from pathsByTenant. If such a file has changed or is gone, excludeClosed deletes
// the close request instead, so that a file of that name is read again.
func (t *Tenants) excludeClosed(ctx context.Context, pathsByTenant map[string]string, isListIncomplete bool) error {
	const isClosed = `file <> ''` // The column has the file's version at the time of closing.
	completed, err := readCloseRequests(ctx, t.reader, isClosed)
	if err != nil {
		return err
	}

	for _, request := range completed {
		path, wasFound := pathsByTenant[request.tenant]
		if !wasFound && isListIncomplete {
			continue // The file may be in a folder that could not be listed, so it stays closed.
		}

		if fileVersion(path) == request.fileVersion {
			delete(pathsByTenant, request.tenant)
		} else if err := deleteCloseRequest(ctx, t.db, request); err != nil {
			return err
		}
	}
	return nil
}

func deleteCloseRequest(ctx context.Context, db *store.Engine, request closeRequest) error {
	const query = `DELETE FROM intake_closings WHERE tenant = ? AND file = ? AND error = ?`
	return db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, query, request.tenant, request.fileVersion, request.failure)
		return err
	})
}

// handleCloseRequests carries out `outlog tenants close`: it imports each tenant's last rows, and
// marks the tenant as removed. For the waiting command it stores either the error, or the version
// of the file that was closed. The caller must already have created the tenants' intakes.
// addErr is the error that has kept some files from getting one, or nil.
func (t *Tenants) handleCloseRequests(ctx context.Context, requests []closeRequest, addErr error) error {
	const (
		saveFailure = `UPDATE intake_closings SET error = ? WHERE tenant = ?`
		saveSuccess = `INSERT OR REPLACE INTO intake_closings (tenant, file) VALUES (?, ?)`
	)

	for _, request := range requests {
		recordID, version, drainErr := t.drainTenant(ctx, request.tenant, addErr)
		if ctx.Err() != nil {
			return ctx.Err()
		}

		err := t.db.Update(ctx, func(tx *store.Tx) error {
			if drainErr != nil {
				_, err := tx.ExecContext(ctx, saveFailure, drainErr.Error(), request.tenant)
				return err
			}
			if _, err := tx.ExecContext(ctx, saveSuccess, request.tenant, version); err != nil {
				return err
			}
			return deactivateRecord(ctx, tx, recordID)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// drainTenant stops a tenant's intake, imports the rest of its file, and releases the file. It
// fails if deleting the file would still lose rows. It returns the tenant's id in intake_sources,
// and the version (identity, size and time) of the file that is completely imported.
func (t *Tenants) drainTenant(
	ctx context.Context, name string, addErr error,
) (recordID int64, version string, err error) {
	member := t.members[name]
	if member == nil && addErr != nil {
		return 0, "", fmt.Errorf("outlog cannot read all tenants' files: %w", addErr)
	}
	if member == nil {
		return 0, "", errors.New("outlog does not read a file of that name")
	}

	t.removeMember(name)
	member.releaser.request() // An operator may just have retried or discarded a row.

	// The import is complete only if the file has not changed during it. The first Drain may change
	// the file itself, by deleting rows.
	const attempts = 3
	for range attempts {
		version = fileVersion(member.source.Name())
		if err := member.Drain(ctx); err != nil {
			return 0, "", err
		}

		if member.Status().State == Copy {
			return 0, "", errors.New("its file is held as a copy, so none of its rows is imported")
		}
		if err := checkNoHeldRows(ctx, t.reader, member.record.path()); err != nil {
			return 0, "", err
		}

		isUnchanged := version != "" && version == fileVersion(member.source.Name())
		if isUnchanged {
			return member.record.current().id, version, nil
		}
	}
	return 0, "", errors.New("its file is still changing; close the application's connections to it first")
}

// maxHeldRowsInError is how many row numbers the error of checkNoHeldRows lists.
const maxHeldRowsInError = 10

// checkNoHeldRows returns an error if a source has rows that are invalid, or wait behind an invalid
// one. They can only become events while their file is read.
func checkNoHeldRows(ctx context.Context, q store.Querier, source string) error {
	var total int64
	scan := func(rows *sql.Rows, number *string) error { return rows.Scan(number, &total) }
	numbers, err := store.All(ctx, q, scan, `
		SELECT number, count(*) OVER ()
		FROM intake_held
		WHERE source = ? AND state <> 'discarded'
		ORDER BY id
		LIMIT ?`, source, maxHeldRowsInError)
	if err != nil {
		return err
	}
	if total == 0 {
		return nil
	}

	if total > maxHeldRowsInError {
		numbers = append(numbers, "…")
	}
	return fmt.Errorf("%s invalid or held behind an invalid one (id %s); "+
		"find the invalid ones with `outlog intake list`, "+
		"then correct each and run `outlog retry ID`, or run `outlog discard ID --reason TEXT`",
		human.Count(total, "row is", "rows are"), strings.Join(numbers, ", "))
}

// closeTimeout bounds how long CloseTenants waits for each tenant.
const closeTimeout = time.Minute

// CloseTenants asks the running service to import the last rows of some tenants, release their
// files, and remove the tenants. When it returns nil, the files can be deleted.
func CloseTenants(ctx context.Context, db *store.Engine, names []string, reason string) error {
	hasTable, err := parked.HasTable(ctx, db.Reader(), "intake_closings")
	if err != nil {
		return err
	}
	if !hasTable {
		return errors.New("the running service is too old for this, or has no tenants; restart it with this version")
	}

	// Each row is a request. The service polls the table, and writes its result into the row.
	err = db.Update(ctx, func(tx *store.Tx) error {
		for _, name := range names {
			_, err := tx.ExecContext(ctx, `INSERT OR REPLACE INTO intake_closings (tenant) VALUES (?)`, name)
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	var errs []error
	for _, name := range names {
		if err := waitUntilClosed(ctx, db, name); err != nil {
			errs = append(errs, fmt.Errorf("tenant %s is not closed, so keep its file: %w", name, err))
			continue
		}
		err := db.Update(ctx, func(tx *store.Tx) error {
			return recordTenantAction(ctx, tx, name, "removed", "closed its file", reason)
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// waitUntilClosed polls a tenant's close request until the service has completed it. It deletes a
// request that has failed or timed out.
func waitUntilClosed(ctx context.Context, db *store.Engine, name string) error {
	deadline := time.Now().Add(closeTimeout)
	for time.Now().Before(deadline) && retry.Sleep(ctx, busyRetryDelay) {
		requests, err := readCloseRequests(ctx, db.Reader(), `tenant = ?`, name)
		switch {
		case err != nil:
			return err
		case len(requests) == 0: // The service deletes a completed request when its file changes.
			return errors.New("its file has changed again")
		case requests[0].failure != "":
			return errors.Join(errors.New(requests[0].failure), deleteCloseRequest(ctx, db, requests[0]))
		case !requests[0].isPending():
			return nil
		}
	}

	deleteErr := deleteCloseRequest(context.WithoutCancel(ctx), db, closeRequest{tenant: name})
	return errors.Join(errors.New("the service has not closed it in time; `outlog status` may say why"), deleteErr)
}
