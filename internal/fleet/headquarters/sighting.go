package headquarters

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/store"
)

// nodeStatus is the backlog and health that a node has reported with a request. Its times are
// in Unix microseconds.
type sighting struct {
	// seq is where the log ended at the time. The status is outdated once the log has advanced.
	seq uint64
	at  int64

	parked     int64
	head       int64
	waitsSince int64 // It is 0 if no event is waiting.
	unsent     string
	problems   string
	backlog    int64 // It is -1 for a node of an older version.
	backlogIDs string
	captures   bool

	// These describe the unsent events that vanished when the node was restored. They are set only
	// for older versions, which do not begin a new log after a restore.
	lost    int64
	lostIDs string

	// failedID is the event that the node cannot send, and failure is the reason. Older versions do
	// not report them. Then reportsFailure is false, and headquarters keeps the last event that it
	// has refused itself.
	namesFailure      bool
	failedID, failure string
}

// newNodeStatus extracts the status of a log's node from a request.
func sightingOf(ctx context.Context, r store.Querier, l *siteLog, q *fleet.Question, now time.Time) (s sighting, err error) {
	s = sighting{
		seq:     l.lastSeq,
		at:      now.UnixMicro(),
		parked:  q.Parked,
		head:    q.Head,
		backlog: -1,
		lost:    l.lost,
		lostIDs: l.lostIDs,
	}
	if q.Waits > 0 {
		s.waitsSince = now.Add(-time.Duration(q.Waits) * time.Millisecond).UnixMicro()
	}
	if q.Report == nil {
		return s, nil
	}

	problems, _ := json.Marshal(append([]fleet.Problem{}, q.Report.Problems...)) // strings cannot fail
	s.unsent, s.problems = q.Report.Unsent, string(problems)
	s.namesFailure = true
	s.failedID = q.Report.FailedID
	s.failure = q.Report.Failure

	if counts(q) {
		s.backlog = q.Report.Backlog.Events
		s.backlogIDs = q.Report.Backlog.IDs
		s.captures = q.Report.Captures
		return s, nil
	}

	// The node runs an older version. If its head has moved back, it was restored from a backup.
	vanished := l.head - max(q.Head, l.through)
	if vanished <= 0 || l.unsent == "" {
		return s, nil
	}

	earlierLossRecovered, err := hasArrived(ctx, r, l.site, l.lostIDs)
	if err != nil {
		return s, err
	}
	if earlierLossRecovered {
		s.lost = 0
	}
	s.lost += vanished
	s.lostIDs = l.unsent
	return s, nil
}

// save writes the status to the log's row, unless the log has advanced meanwhile. The status
// shows that the node is running, so save also resets the count of recovered events, the
// silence, and any gap after the log's end.
func (s *sighting) store(ctx context.Context, tx *store.Tx, log int64) error {
	_, err := tx.ExecContext(ctx, `
		UPDATE fleet_logs
		SET seen_at = ?1, held = ?2, head = ?3, waits_since = ?4, unsent = ?5, problems = ?6,
			lost = ?7, lost_ids = ?8,
			refused_id = iif(?9, ?10, refused_id), refused = iif(?9, ?11, refused),
			backlog = ?14, backlog_ids = ?15, captures = ?16,
			returned = -1, gap = iif(gap = ?17, gap, ''), quiet_from = 0
		WHERE number = ?12 AND last_seq = ?13`,
		s.at, s.parked, s.head, s.waitsSince, s.unsent, s.problems,
		s.lost, s.lostIDs,
		s.namesFailure, s.failedID, s.failure,
		log, int64(s.seq),
		s.backlog, s.backlogIDs, s.captures, EarlierGap)
	return err
}

// reportedHead returns the newest unsent event that a log's node has reported before this
// probe. It returns a zero value if the node has a backlog only now, and nil if it has none at
// all.
func (h *Headquarters) reported(l *siteLog, q *fleet.Question) *fleet.Reported {
	h.mu.Lock()
	s, ok := h.seen[l.number]
	h.mu.Unlock()

	// A buffered status is newer than the log's row.
	waiting := l.waiting
	unsent := l.unsent
	head := l.head
	if ok && s.seq == l.lastSeq {
		waiting = s.backlog > 0 || s.waitsSince > 0
		unsent = s.unsent
		head = s.head
	}

	switch {
	case waiting && unsent != "":
		lastID := unsent[strings.LastIndexByte(unsent, ' ')+1:]
		return &fleet.Reported{ID: lastID, Position: head}
	case q.Report.Backlog.Events > 0:
		return &fleet.Reported{}
	}
	return nil
}

// bufferStatus keeps a node's status in memory until the next flushStatuses. It is for requests
// that have no transaction of their own.
func (h *Headquarters) noteSighting(ctx context.Context, l *siteLog, q *fleet.Question) error {
	s, err := sightingOf(ctx, private.Reader(h.db), l, q, h.db.Now())
	if err != nil {
		return err
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.seen[l.number] = s
	return nil
}

// saveStatus stores a node's status in the request's own transaction. If headquarters has just
// refused an event of the request, refusedID and refusal say which and why.
func (h *Headquarters) storeSighting(ctx context.Context, tx *store.Tx, l *siteLog, q *fleet.Question, refusedID, reason string) error {
	s, err := sightingOf(ctx, tx, l, q, tx.Now())
	if err != nil {
		return err
	}

	// The node will park the refused event when it gets the response. Record that already.
	if refusedID != "" && s.failedID == "" {
		s.parked = max(s.parked, 1)
		s.namesFailure = true
		s.failedID = refusedID
		s.failure = reason
		s.waitsSince = cmp.Or(s.waitsSince, s.at)
	}

	h.mu.Lock()
	delete(h.seen, l.number)
	h.mu.Unlock()
	return s.store(ctx, tx, l.number)
}

// flushStatuses stores all buffered statuses in one transaction. It does not sync, because
// losing them in a power cut does no harm.
func (h *Headquarters) storeSightings(ctx context.Context) {
	h.mu.Lock()
	idle := len(h.seen) == 0
	h.mu.Unlock()
	if idle {
		return
	}

	var seen map[int64]sighting
	err := h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		// The buffer is taken inside the transaction, so that no import can store a newer status before
		// these writes.
		if seen == nil {
			h.mu.Lock()
			seen, h.seen = h.seen, map[int64]sighting{}
			h.mu.Unlock()
		}

		for log, s := range seen {
			if err := s.store(ctx, tx, log); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		h.opts.Logger.Debug("could not store when sites were seen", "error", err)
	}
}
