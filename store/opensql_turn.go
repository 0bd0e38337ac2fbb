package store

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	sqlite3 "modernc.org/sqlite/lib"
)

// This file decides when a connection of OpenSQL joins and leaves the queue (see queue.go). The
// driver does not report whether a connection holds SQLite's write lock, so there are three rules:
//
//   - A connection that may hold the lock never queues, because the writers before it would wait for it.
//   - A transaction that began without the lock keeps the turn only during its first write, because
//     that write may concern a temporary table. The next writer then waits for SQLite's lock itself.
//   - A slow statement loses the turn if a waiting writer finds the lock free; see passIdleHolder.

// poolTurn is the state of a connection of OpenSQL, from its first write until it has committed.
type poolTurn struct {
	ticket       *ticket // nil once the connection has left the queue
	mayHoldLock  bool
	isAsking     bool          // the running statement asks SQLite for the lock
	isDeferred   bool          // the transaction began without the lock
	hasSavepoint bool          // a SAVEPOINT may have begun a transaction, which conn.inTx does not show
	fullTimeout  time.Duration // zero unless busy_timeout is shortened for the running statement
}

// hasWaitedInVain reports whether the step that has asked for the lock has given up with err.
func (t *poolTurn) hasWaitedInVain(err error) bool {
	return t.isAsking && (isContextError(err) || primaryCode(err) == sqlite3.SQLITE_BUSY)
}

// beforePoolStatement waits for the connection's turn if the statement needs it.
func (c *conn) beforePoolStatement(ctx context.Context, stmt *cachedStmt) error {
	if stmt.takesWriteLock {
		if err := c.beginWrite(ctx, &ticket{isPool: true, isStatement: true}, stmt.isScript); err != nil {
			return err
		}
	}

	c.poolTurn.mayHoldLock = c.poolTurn.mayHoldLock || stmt.mayTakeWriteLock
	c.poolTurn.hasSavepoint = c.poolTurn.hasSavepoint || stmt.usesSavepoint
	return nil
}

// beginWrite prepares a step that takes the write lock. If it returns nil, the caller must call
// finishStep with SQLite's result.
func (c *conn) beginWrite(ctx context.Context, t *ticket, isScript bool) error {
	if err := c.prepareSync(isScript); err != nil {
		return err
	}
	if err := c.awaitTurn(ctx, t); err != nil {
		c.endWrite()
		return err
	}
	return nil
}

// awaitTurn waits until the connection may ask SQLite for the write lock.
func (c *conn) awaitTurn(ctx context.Context, t *ticket) error {
	turn := &c.poolTurn
	if turn.mayHoldLock {
		return nil
	}

	queue := &c.writer.queue
	turn.ticket = t
	if hasTurn := queue.join(turn.ticket); !hasTurn {
		if err := c.waitInQueue(ctx); err != nil {
			c.leaveQueue()
			return err
		}
	}
	queue.pauseForOtherProcesses()

	queue.recordLock(turn.ticket) // A single statement gets and releases the lock in one call.
	turn.mayHoldLock = true
	turn.isAsking = true
	turn.isDeferred = c.inTx || turn.hasSavepoint
	return nil
}

// waitInQueue waits for the turn, and leaves SQLite only the rest of the connection's busy_timeout.
func (c *conn) waitInQueue(ctx context.Context) error {
	timeout, err := c.busyTimeout() // The application may have changed it.
	if err != nil {
		return err
	}

	queue := &c.writer.queue
	if err := queue.wait(ctx, c.poolTurn.ticket, timeout, c.writer); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	left := queue.timeLeft(c.poolTurn.ticket, timeout)
	if timeout-left < time.Millisecond {
		return nil
	}
	c.poolTurn.fullTimeout = timeout
	return c.setBusyTimeout(left)
}

func (c *conn) busyTimeout() (time.Duration, error) {
	text, err := c.queryText(context.Background(), "PRAGMA busy_timeout")
	if err != nil {
		return 0, err
	}
	millis, err := strconv.Atoi(text)
	return time.Duration(millis) * time.Millisecond, err
}

func (c *conn) setBusyTimeout(timeout time.Duration) error {
	return c.execInternal(fmt.Sprintf("PRAGMA busy_timeout = %d", timeout.Milliseconds()))
}

// updateTurn passes the turn on if the connection no longer needs it. err is the result of its
// last step.
func (c *conn) updateTurn(err error) {
	turn := &c.poolTurn
	if !turn.mayHoldLock && !turn.hasSavepoint {
		return
	}
	if turn.fullTimeout != 0 && c.setBusyTimeout(turn.fullTimeout) == nil {
		turn.fullTimeout = 0
	}

	// Waiting in vain for another process does not move the queue.
	if turn.hasWaitedInVain(err) {
		turn.ticket.lockedAt = time.Time{}
	}
	turn.isAsking = false

	isInTx := c.inTx && !c.txAborted
	turn.hasSavepoint = turn.hasSavepoint && !isInTx && c.hasOpenTx()
	if !isInTx && !turn.hasSavepoint && len(c.openRows) == 0 {
		turn.mayHoldLock = false
	}
	if !turn.mayHoldLock || turn.isDeferred {
		c.leaveQueue()
	}
}

func (c *conn) leaveQueue() {
	if c.poolTurn.ticket != nil {
		c.writer.queue.leave(c.poolTurn.ticket)
		c.poolTurn.ticket = nil
	}
}

func isContextError(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}
