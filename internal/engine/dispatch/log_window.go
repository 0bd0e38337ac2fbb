package dispatch

// maxWindowSpan limits the positions between the cursor and the last event that was read.
const maxWindowSpan = 8192

// logWindow tracks which part of the log the scheduler has read, and how far the cursor may move.
//
//	──finished or parked──┬──the same, not stored yet──┬──some are fresh──┬──unread──►
//	                    cursor                    safeCursor()       readThrough
type logWindow struct {
	cursor      int64
	readThrough int64
	maxSpan     int
	mayHaveMore bool // The log may have events after readThrough.

	// fresh has the events that were added as fresh, in log order. Some may be finished or parked by now.
	fresh []*queuedEvent

	// epoch rises whenever the scheduler drops its events. A page or a claim that was begun in an earlier
	// epoch is out of date.
	epoch int

	// awaitsCheckpoint stops reading after a rewind. Until the results so far are stored, the tables
	// would show finished events as unfinished.
	awaitsCheckpoint bool

	// unreadIsKnown says for each scope that the unread events all belong to aggregates, or tenants, that
	// are in memory already. See lookahead.go.
	unreadIsKnown [lookaheadScopes]bool

	// unroutedPosition is the last event that was claimed and then had no route. Probes choose unread
	// events by type alone, and would otherwise choose this one again and again.
	unroutedPosition int64
}

// oldestFresh returns the oldest event that was read but is neither finished nor parked, or nil.
// That event holds the cursor back. The events before it are dropped from the list.
func (w *logWindow) oldestFresh() *queuedEvent {
	for len(w.fresh) > 0 && !w.fresh[0].isFresh() {
		w.fresh[0] = nil
		w.fresh = w.fresh[1:]
	}

	if len(w.fresh) == 0 {
		return nil
	}
	return w.fresh[0]
}

// safeCursor returns the position up to which every event is finished or parked.
func (w *logWindow) safeCursor() int64 {
	if event := w.oldestFresh(); event != nil {
		return event.Position - 1
	}
	return w.readThrough
}

// span returns the number of positions from the oldest fresh event to the last one read.
func (w *logWindow) span() int64 { return w.readThrough - w.safeCursor() }

func (w *logWindow) addFresh(event *queuedEvent) { w.fresh = append(w.fresh, event) }

func (w *logWindow) advance(through int64) {
	w.readThrough = through
	clear(w.unreadIsKnown[:])
}

func (w *logWindow) recordAppend() {
	w.mayHaveMore = true
	clear(w.unreadIsKnown[:])
}

func (w *logWindow) setMayHaveMore(more bool) { w.mayHaveMore = more }

func (w *logWindow) setUnreadIsKnown(scope lookaheadScope, known bool) {
	w.unreadIsKnown[scope] = known
}

func (w *logWindow) setAwaitsCheckpoint(awaits bool) { w.awaitsCheckpoint = awaits }

func (w *logWindow) setCursor(position int64) { w.cursor = position }

func (w *logWindow) recordUnrouted(position int64) { w.unroutedPosition = position }

// rewind has the log read again after a position, or from the oldest fresh event if that is earlier.
func (w *logWindow) rewind(after int64) {
	w.readThrough = min(after, w.safeCursor())
	w.mayHaveMore = true
	w.epoch++
}

func (w *logWindow) reset(cursor int64) {
	w.cursor = cursor
	w.readThrough = cursor
	w.mayHaveMore = true
	w.fresh = nil
	w.epoch++
	w.awaitsCheckpoint = false
	w.unreadIsKnown[perTenant] = false
}
