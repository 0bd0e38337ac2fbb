package store

import "context"

// UpdateRoutine is like UpdateLazy, for a write whose loss would only repeat work, such as the record of a delivery.
// A replica may wait with its upload.
func (db *Engine) UpdateRoutine(ctx context.Context, fn func(*Tx) error) error {
	return db.writer.update(ctx, fn, ticket{isOwn: true, isBackground: true, isRoutine: true})
}

// CommitMark changes with each commit to the file by any process, unless UpdateRoutine has made all of it.
type CommitMark struct {
	dataVersion string // of the writer's connection, so it covers all others; "" if it is unknown
	ownCommits  int64
}

// CommitMark returns the present mark. It never waits for the writer, so the mark is unknown during an update.
func (db *Engine) CommitMark(ctx context.Context) (mark CommitMark) {
	w := db.writer
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.activeCalls > 0 || w.closed {
		return CommitMark{}
	}

	mark.ownCommits = w.nonRoutineCommits.Load()
	_ = w.withConn(func(conn *conn) (err error) { // An error leaves the mark unknown.
		mark.dataVersion, err = conn.queryText(context.WithoutCancel(ctx), "PRAGMA data_version")
		return err
	})
	return mark
}

// HasOnlyRoutineSince reports whether all commits after a mark are known to be those of UpdateRoutine.
func (db *Engine) HasOnlyRoutineSince(ctx context.Context, mark CommitMark) bool {
	return mark.dataVersion != "" && db.CommitMark(ctx) == mark
}
