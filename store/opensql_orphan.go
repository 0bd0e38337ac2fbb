package store

import (
	"context"
	"errors"
)

// SQL on a connection of OpenSQL can fail and yet leave a transaction open: a script that stops before its
// COMMIT, a BEGIN whose context ends too late to prevent it, or a COMMIT or ROLLBACK whose context has ended.
// The caller may never end such an orphaned transaction. Others would then write into it, and lose their rows.

var errOrphanedTx = errors.New("the SQL that should begin or end it has failed; run ROLLBACK")

// isInAnyTx is like inTx, but includes a transaction that a SAVEPOINT has begun.
func (c *conn) isInAnyTx() bool { return c.inTx || c.poolTurn.hasSavepoint }

// trackOrphanedTx runs after each call with SQL. It undoes a failed BEGIN at once. In the other cases, the
// caller may end the transaction itself, until the connection returns to the pool.
func (c *conn) trackOrphanedTx(query string, wasInTx bool, err error) {
	switch {
	case c.role != roleOpenSQL || !c.isInAnyTx():
		c.isTxOrphaned = false
	case err == nil:
		c.isTxOrphaned = c.isTxOrphaned && wasInTx
	case wasInTx:
		c.isTxOrphaned = c.isTxOrphaned || (isContextError(err) && traitsOf(query).endsTx)
	case traitsOf(query).isScript:
		c.isTxOrphaned = true
	default:
		_, _ = c.ExecContext(context.Background(), "ROLLBACK", nil)
	}
}

// endOrphanedTx runs when the connection returns to its pool.
func (c *conn) endOrphanedTx() (isReusable bool) {
	isOrphaned := c.isTxOrphaned && c.isInAnyTx()
	c.isTxOrphaned = false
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
		c.abortCause = errOrphanedTx
	}
	return true
}
