package store

import (
	"context"
	"errors"
)

// SQL on a connection of OpenSQL can fail and yet leave a new transaction open: a script that stops before
// its COMMIT, or a BEGIN whose context ends too late to prevent it. The caller may never end such an orphaned
// transaction. Other callers would then write into it, and lose their rows.

var errScriptFailed = errors.New("the script that began it has failed; run ROLLBACK")

// isInAnyTx is like inTx, but includes a transaction that a SAVEPOINT has begun.
func (c *conn) isInAnyTx() bool { return c.inTx || c.poolTurn.hasSavepoint }

// trackOrphanedTx runs after SQL that has started outside of a transaction. It undoes a failed BEGIN at
// once. The caller of a script may end the transaction itself, until the connection returns to the pool.
func (c *conn) trackOrphanedTx(query string, err error) {
	c.txBeganWithError = err != nil && c.isInAnyTx()
	if c.txBeganWithError && !traitsOf(query).isScript {
		_, _ = c.ExecContext(context.Background(), "ROLLBACK", nil)
	}
}

// endOrphanedTx runs when the connection returns to its pool.
func (c *conn) endOrphanedTx() (isReusable bool) {
	isOrphaned := c.txBeganWithError && c.isInAnyTx()
	c.txBeganWithError = false
	if !isOrphaned {
		return true
	}

	_, _ = c.ExecContext(context.Background(), "ROLLBACK", nil)
	if c.isInAnyTx() {
		return false
	}

	// With a single connection, the next statements may be meant for that transaction.
	if c.sqlPool.Stats().MaxOpenConnections == 1 {
		c.inTx, c.txAborted = true, true
		c.abortCause = errScriptFailed
	}
	return true
}
