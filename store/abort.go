package store

import (
	"context"
	"database/sql/driver"
	"fmt"
)

// Some failures make SQLite roll back the whole transaction, in spite of any savepoint. That would
// undo the callbacks of other callers, which must not run again.
//
// SQL can ask for this, with OR ROLLBACK, ON CONFLICT ROLLBACK or RAISE(ROLLBACK). Once the writer
// has seen such SQL in the schema or in a statement, each callback gets a transaction of its own,
// and a group shares only its sync.
//
// That leaves a full disk, an I/O error, and a conflict in the first callback that uses OR ROLLBACK.
// All callers of the group then get an error, as they do when COMMIT fails.

// canShareTx reports whether another callback may run in the transaction of the group's calls.
func (w *writer) canShareTx() (canShare bool) {
	err := w.withConn(func(conn *conn) (err error) {
		// Other connections cannot change the schema during a transaction, so one search is enough.
		if len(w.group) == 1 && !conn.hasSeenAbortClause {
			err = conn.searchSchemaForAbortClause()
		}
		canShare = !conn.hasSeenAbortClause
		return err
	})
	return canShare && err == nil
}

// searchSchemaForAbortClause updates c.hasSeenAbortClause if the schema has changed.
func (c *conn) searchSchemaForAbortClause() error {
	const query = `SELECT sql FROM sqlite_schema WHERE sql LIKE '%rollback%'`

	version, err := c.queryText(context.Background(), "PRAGMA schema_version")
	if err != nil {
		return err
	}
	if version == c.searchedSchemaVersion {
		return nil
	}

	err = c.scan(query, nil, func(row []driver.Value) bool {
		c.hasSeenAbortClause = traitsOf(fmt.Sprint(row[0])).hasAbortClause
		return !c.hasSeenAbortClause
	})
	if err != nil {
		return err
	}
	c.searchedSchemaVersion = version
	return nil
}

// abortedGroupError returns the error for the calls of a transaction that one of them has aborted. It
// wraps the cause only if that concerns the whole database. A caller could mistake a violated constraint
// for proof that its own row is already stored.
func abortedGroupError(cause error) error {
	err := fmt.Errorf("%w of one of its callers, so nothing was stored", ErrTxAborted)
	if IsUnavailable(cause) {
		err = fmt.Errorf("%w: %w", err, cause)
	}
	return unavailableError{err}
}
