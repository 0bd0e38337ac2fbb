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
	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Closing is the safe way to delete a tenant. `outlog tenants close` stores a request in the log's
// database. The service then imports the file's last rows, removes the tenant, and does not touch
// the file again unless it changes.

// closeRequest is a row of intake_closings. The service completes it by setting either fileVersion,
// on success, or failure.
type closing struct{ tenant, file, err string }

func (c closing) isOpen() bool { return c.file == "" && c.err == "" }

func readClosings(ctx context.Context, q store.Querier, where string, args ...any) ([]closing, error) {
	scan := func(rows *sql.Rows, c *closing) error { return rows.Scan(&c.tenant, &c.file, &c.err) }
	return store.All(ctx, q, scan, `SELECT tenant, file, error FROM intake_closings WHERE `+where, args...)
}

func readPendingCloseRequests(ctx context.Context, db *store.DB) ([]closing, error) {
	return readClosings(ctx, private.Reader(db), `file = '' AND error = ''`)
}

// stateOf returns a text that changes with each commit to a file. It is "" if there is no file.
func stateOf(path string) string {
	info, err := os.Stat(path)
	if err != nil {
		return ""
	}

	state := fmt.Sprint(platform.FileID(path), " ", info.Size(), " ", info.ModTime().UnixNano())
	wal, err := os.Stat(platform.Resolve(path) + "-wal")
	if err != nil {
		return state
	}
	if wal.Size() > 0 {
		state += fmt.Sprint(" ", wal.Size(), " ", wal.ModTime().UnixNano())
	}
	return state
}

// hasPendingCloseRequest reports whether a command is waiting for a tenant to be closed.
func (t *Tenants) isAskedToClose(ctx context.Context) bool {
	requests, _ := readPendingCloseRequests(ctx, t.db) // The next scan reports an error.
	return len(requests) > 0
}

// excludeClosed deletes the closed tenants from files. If a closed file has changed or is gone, it
// deletes the close request instead, so that a file of that name is read again.
func (t *Tenants) leaveClosed(ctx context.Context, files map[string]string) error {
	done, err := readClosings(ctx, private.Reader(t.db), `file <> ''`)
	if err != nil {
		return err
	}

	for _, c := range done {
		if stateOf(files[c.tenant]) == c.file {
			delete(files, c.tenant)
		} else if err := forgetClosing(ctx, t.db, c); err != nil {
			return err
		}
	}
	return nil
}

func forgetClosing(ctx context.Context, db *store.DB, c closing) error {
	const query = `DELETE FROM intake_closings WHERE tenant = ? AND file = ? AND error = ?`
	return db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, query, c.tenant, c.file, c.err)
		return err
	})
}

// handleCloseRequests closes tenants, and stores each result for the waiting command. The requests
// must have been read before the last addMembers, so that their tenants have intakes.
func (t *Tenants) closeAsked(ctx context.Context, asked []closing) error {
	const (
		saveFailure = `UPDATE intake_closings SET error = ? WHERE tenant = ?`
		saveSuccess = `INSERT OR REPLACE INTO intake_closings (tenant, file) VALUES (?, ?)`
	)

	for _, c := range asked {
		id, state, failed := t.finish(ctx, c.tenant)
		if ctx.Err() != nil {
			return ctx.Err()
		}

		err := t.db.Update(ctx, func(tx *store.Tx) error {
			if failed != nil {
				_, err := tx.ExecContext(ctx, saveFailure, failed.Error(), c.tenant)
				return err
			}
			if _, err := tx.ExecContext(ctx, saveSuccess, c.tenant, state); err != nil {
				return err
			}
			return unlist(ctx, tx, id)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// drainTenant stops a tenant's intake, imports the rest of its file, and releases the file. It
// returns the id of the tenant's record, and the version of the file that is completely imported.
func (t *Tenants) finish(ctx context.Context, name string) (id int64, state string, err error) {
	m := t.members[name]
	if m == nil {
		return 0, "", errors.New("outlog does not read a file of that name")
	}

	t.drop(name)
	m.held.decided = true // An operator may just have retried or discarded a row.

	const attempts = 3 // The first Drain may change the file itself, by deleting rows.
	for range attempts {
		state = stateOf(m.source.Name())
		if err := m.Drain(ctx); err != nil {
			return 0, "", err
		}

		if m.Status().State == Copy {
			return 0, "", errors.New("its file is held as a copy, so none of its rows is imported")
		}
		if err := refuseHeldRows(ctx, private.Reader(t.db), m.record.path); err != nil {
			return 0, "", err
		}

		isUnchanged := state != "" && state == stateOf(m.source.Name())
		if isUnchanged {
			return m.record.id, state, nil
		}
	}
	return 0, "", errors.New("its file is still changing; close the application's connections to it first")
}

// heldRowsNamed is how many row numbers the error of refuseHeldRows lists.
const heldRowsNamed = 10

// refuseHeldRows returns an error if a source has rows that are invalid, or wait behind an invalid one.
// They can only become events while their file is read.
func refuseHeldRows(ctx context.Context, q store.Querier, source string) error {
	var total int64
	scan := func(rows *sql.Rows, number *string) error { return rows.Scan(number, &total) }
	numbers, err := store.All(ctx, q, scan, `
		SELECT number, count(*) OVER ()
		FROM intake_held
		WHERE source = ? AND state <> 'discarded'
		ORDER BY id
		LIMIT ?`, source, heldRowsNamed)
	if err != nil {
		return err
	}
	if total == 0 {
		return nil
	}

	if total > heldRowsNamed {
		numbers = append(numbers, "…")
	}
	return fmt.Errorf("%s invalid or held behind an invalid one (id %s); "+
		"find the invalid ones with `outlog intake list`, "+
		"then correct each and run `outlog retry ID`, or run `outlog discard ID --reason TEXT`",
		human.Count(total, "row is", "rows are"), strings.Join(numbers, ", "))
}

// closeWithin bounds how long CloseTenants waits for each tenant.
const closeWithin = time.Minute

// CloseTenants asks the running service to import the last rows of some tenants, release their
// files, and remove the tenants. When it returns nil, the files can be deleted.
func CloseTenants(ctx context.Context, db *store.DB, names []string, reason string) error {
	current, err := parked.HasTable(ctx, private.Reader(db), "intake_closings")
	if err != nil {
		return err
	}
	if !current {
		return errors.New("the running service is too old for this, or has no tenants; restart it with this version")
	}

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
		if err := awaitClosing(ctx, db, name); err != nil {
			errs = append(errs, fmt.Errorf("tenant %s is not closed, so keep its file: %w", name, err))
			continue
		}
		err := db.Update(ctx, func(tx *store.Tx) error {
			return noteTenantAction(ctx, tx, name, "removed", "closed its file", reason)
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// waitUntilClosed polls a tenant's close request until the service has completed it. It deletes a
// request that has failed or timed out.
func awaitClosing(ctx context.Context, db *store.DB, name string) error {
	deadline := time.Now().Add(closeWithin)
	for time.Now().Before(deadline) && retry.Sleep(ctx, busyEvery) {
		found, err := readClosings(ctx, private.Reader(db), `tenant = ?`, name)
		switch {
		case err != nil:
			return err
		case len(found) == 0:
			return errors.New("its file has changed again")
		case found[0].err != "":
			return errors.Join(errors.New(found[0].err), forgetClosing(ctx, db, found[0]))
		case !found[0].isOpen():
			return nil
		}
	}

	deleteErr := forgetClosing(context.WithoutCancel(ctx), db, closing{tenant: name})
	return errors.Join(errors.New("the service has not closed it in time; `outlog status` may say why"), deleteErr)
}
