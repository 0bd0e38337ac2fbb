package intake

import (
	"errors"
	"sync"
	"time"

	"outlog/store"
)

// A delayed event that has become due waits until the rows from before its not_before are imported,
// because one of those rows may supersede it. An import that is idle or has failed delays no event,
// unless the failure will pass: the source is locked, or the log cannot take its rows.

// A waiting event is checked again when the import should be done, within these bounds.
const (
	importTimePerRow = 100 * time.Microsecond
	minImportWait    = 20 * time.Millisecond
	maxImportWait    = 5 * time.Second
)

// maxStepTime is how long one step, such as a read that hangs, may delay events.
const maxStepTime = time.Minute

// importLag tracks how far in time an import is behind its source.
type importLag struct {
	importedThrough time.Time // The log has all rows that were committed before this time.
	updatedAt       time.Time
	isIdle          bool // The import is complete, and watches for the next commit.

	// goalRow was the last row at goalTime. Reaching it advances importedThrough, even if the
	// application writes so fast that the import never reaches the end.
	goalRow  int64
	goalTime time.Time
	rowsLeft int64
}

// advance updates importedThrough, the time before which all committed rows are imported. Call it
// after a read. readAt is when that read began, lastRow is the table's last row at that time, and
// cursor is the last imported row.
func (l *importLag) advance(readAt time.Time, cursor, lastRow int64, hasMore bool) {
	if !hasMore {
		*l = importLag{importedThrough: readAt}
		return
	}

	// With a busy application, the import may never reach the table's end. So remember the table's
	// last row at one read as a goal. When the cursor reaches goalRow, all rows from before goalTime
	// are imported.
	reachedGoal := !l.goalTime.IsZero() && cursor >= min(l.goalRow, lastRow)
	if reachedGoal {
		l.importedThrough = l.goalTime
	}
	if reachedGoal || l.goalTime.IsZero() {
		l.goalRow, l.goalTime = lastRow, readAt
	}
	l.rowsLeft = l.goalRow - cursor
}

// lagTracker tells the group how far one import is behind, and so which due events must wait for
// it.
type lagTracker struct {
	db      *store.Engine
	lagging *laggingImports
	lag     importLag

	isTenant bool // Its lock must not delay the events of the other tenants.
}

// beginStep ends the import's idle state. During a step the import does not watch for commits, and
// an unseen row may supersede a delayed event. So delayed events that become due from now on wait
// for the import.
func (t *lagTracker) beginStep() {
	if t.lag.isIdle {
		t.lag = importLag{importedThrough: t.db.Now()}
		t.delayDueEvents()
	}
}

// recordBatch records that a batch, whose read began at readAt, is imported up to cursor.
func (t *lagTracker) recordBatch(readAt time.Time, cursor int64, batch Batch) {
	t.lag.advance(readAt, cursor, batch.Last, batch.HasMore())
	t.delayDueEvents()
}

// recordReadAhead records that the rows from before a time have cancelled their timers, although they are not imported.
func (t *lagTracker) recordReadAhead(through time.Time) { t.lag = importLag{importedThrough: through} }

// endStep decides whether delayed events must keep waiting for this import. They wait because an
// unread row may supersede them.
func (t *lagTracker) endStep(isIdle bool, err error) {
	t.lag.isIdle = isIdle
	isLocked := errors.Is(err, ErrBusy) && !t.isTenant

	switch {
	case isLocked || store.IsUnavailable(err):
		t.delayDueEvents()
	case err != nil || isIdle:
		t.allowDueEvents()
	}
}

// Lags makes due events wait while the import is complete, but would notice a new row late.
func (t *lagTracker) Lags(unchangedAt time.Time) {
	t.lag = importLag{importedThrough: t.db.Now().Add(-time.Since(unchangedAt))}
	t.delayDueEvents()
}

// Watches ends the wait that Lags has begun.
func (t *lagTracker) Watches() {
	if !t.lag.isIdle {
		t.endStep(true, nil)
	}
}

// delayDueEvents delays the events that have become due since the import was last complete.
func (t *lagTracker) delayDueEvents() {
	t.lag.updatedAt = time.Now()
	t.lagging.set(t, t.lag)
}

func (t *lagTracker) allowDueEvents() { t.lagging.remove(t) }

// laggingImports has the lag of each import that is under way, so idle tenants cost nothing. It is
// safe for concurrent use.
type laggingImports struct {
	mu   sync.Mutex
	lags map[*lagTracker]importLag // Of a key, only db may be read.
}

func (l *laggingImports) set(key *lagTracker, lag importLag) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.lags == nil {
		l.lags = map[*lagTracker]importLag{}
	}
	l.lags[key] = lag
}

func (l *laggingImports) remove(key *lagTracker) {
	l.mu.Lock()
	defer l.mu.Unlock()

	delete(l.lags, key)
}

// ImportWait estimates how long the group needs to import the rows that were committed before a
// time. It returns 0 if no event needs to wait. It serves private.SidecarLog, and is safe for
// concurrent use.
func (g *Group) ImportWait(through time.Time) time.Duration { return g.lagging.estimateWait(through) }

// estimateWait estimates how long it will take to import the rows that were committed before
// cutoff. It uses the first import that is still behind that time, and returns 0 if there is none.
// An import that hangs is ignored, so that it cannot delay events forever. One that waits for the
// replica does not hang.
func (l *laggingImports) estimateWait(cutoff time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	for tracker, lag := range l.lags {
		isHanging := time.Since(tracker.db.Gate.ExcludeHold(lag.updatedAt)) >= maxStepTime
		if lag.importedThrough.Before(cutoff) && !isHanging {
			const maxRows = int64(maxImportWait / importTimePerRow)
			wait := time.Duration(min(lag.rowsLeft, maxRows)) * importTimePerRow
			return max(wait, minImportWait)
		}
	}
	return 0
}
