package store

import (
	"context"
	"database/sql/driver"
)

// This file decides when a connection of OpenSQL waits for the disk.
//
// Its connections are at synchronous=FULL, so SQLite syncs each commit while it holds the lock. With
// Options.ShareSyncs, a write that begins with BeginTx or with a single statement turns that off for the
// main file. It commits, passes the turn on, and then waits for a sync of the DB. SQLite's commit hook
// reports that commit, whatever has caused it. Attached files, scripts and deferred transactions stay at FULL.
//
// Other writes can then see a commit that is not on disk. So each write also waits before it returns an
// error, and when it ends without a commit.

// poolSync is the state of a connection of OpenSQL, from the start of a write to its end.
type poolSync struct {
	isWriting bool // only set with ShareSyncs
	skipsSync bool // the main file is at synchronous=NORMAL
	sawCommit bool // set by the commit hook, and cleared by finishStep
	view      txView
}

// txView describes what a transaction of BeginTx has found when it got the lock. It is zero at other times.
type txView struct {
	coveringSync syncNumber // makes all of that durable
	syncsItself  bool       // without ShareSyncs, and at synchronous=FULL
	head         int64      // only set with syncsItself
}

func (o Options) sharesSyncs() bool { return o.ShareSyncs && o.Synchronous == "FULL" }

// prepareSync runs before each step that takes the write lock. It returns an error if the write could
// not be synced.
func (c *conn) prepareSync(isScript bool) error {
	if !c.writer.db.opts.sharesSyncs() || c.poolSync.isWriting {
		return nil
	}
	if err := c.writer.refusal(); err != nil {
		return err
	}

	c.poolSync.isWriting = true
	if !isScript && !c.writer.isClosed() && c.isAtFull() {
		// SQLite refuses this inside a transaction, which then stays at FULL.
		c.poolSync.skipsSync = c.execInternal("PRAGMA main.synchronous = NORMAL") == nil
	}
	return nil
}

// isAtFull asks SQLite whether it syncs each commit, because the application may have changed that.
func (c *conn) isAtFull() bool {
	level, _ := c.queryText(context.Background(), "PRAGMA main.synchronous")
	return level == synchronousLevels["FULL"]
}

// recordView runs when BeginTx has got the write lock.
func (c *conn) recordView() {
	view := &c.poolSync.view
	view.coveringSync = c.writer.db.syncState.request(0)
	if !c.poolSync.isWriting && c.isAtFull() {
		view.head, view.syncsItself = c.readHead()
	}
}

// commitTx commits a transaction of BeginTx. It reports the log's head, so that the relay need not sync
// the commit's events a second time.
func (c *conn) commitTx(tx driver.Tx) error {
	view := c.poolSync.view
	head, _ := c.readHead()
	if err := tx.Commit(); err != nil {
		return markUnavailable(err)
	}

	db := c.writer.db
	db.syncState.request(head)

	// SQLite syncs only if the transaction has written to the main file. A new event proves that.
	if view.syncsItself && head > view.head && db.writer.fatalError() == nil {
		db.syncState.markSynced(head)
	}
	return nil
}

// readHead returns the position of the last event in a write transaction of BeginTx, and otherwise 0.
func (c *conn) readHead() (head int64, isKnown bool) {
	if c.poolSync.view == (txView{}) {
		return 0, false
	}

	err := c.scan(`SELECT max(position) FROM main.outbox`, nil, func(row []driver.Value) bool {
		head, _ = row[0].(int64)
		return false
	})
	return head, err == nil
}

// finishStep must follow each step that can begin, continue or end a write. It passes the turn on if
// the write has ended, wakes the subscribers after a commit, and waits for the disk if necessary. err is
// the step's result, and finishStep returns the result for the caller.
func (c *conn) finishStep(err error) error {
	if c.role != roleOpenSQL {
		return err
	}

	db, state := c.writer.db, c.poolSync
	c.poolSync.sawCommit = false

	// This must precede the wake-up, because the relay may begin the sync that this write can share.
	needed := state.view.coveringSync
	if state.sawCommit || needed == 0 {
		needed = db.syncState.request(0)
	}

	hasSeenNothing := c.poolTurn.hasWaitedInVain(err)
	c.updateTurn(err)
	if state.sawCommit {
		c.announceCommit()
	}
	hasEnded := !c.poolTurn.mayHoldLock
	if hasEnded {
		c.endWrite()
	}

	hasOutcome := state.sawCommit || (!hasSeenNothing && (hasEnded || err != nil))
	if !state.isWriting || !hasOutcome {
		return err
	}

	syncErr := db.awaitSync(needed)
	if syncErr == nil || IsUnavailable(err) { // Such an error says nothing about other writes' data.
		return err
	}
	if isStored := state.sawCommit && err == nil; isStored {
		return syncErr
	}
	return uncertainError(syncErr)
}

// endWrite returns the connection to synchronous=FULL. If that fails, the write counts as unfinished,
// so that later commits still wait for a sync.
func (c *conn) endWrite() {
	c.poolSync.view = txView{}
	if c.poolSync.skipsSync && c.execInternal("PRAGMA main.synchronous = FULL") != nil {
		return
	}
	c.poolSync = poolSync{}
}
