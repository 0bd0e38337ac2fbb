package retention

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

const (
	// Events are deleted in chunks, with one transaction each. All other writers wait for that
	// transaction, so the size of a chunk is adjusted until it takes about targetChunkTime.
	chunkRows        = 1000
	chunkRowsMin     = 20
	initialChunkRows = 100
	chunkTime        = 2 * time.Millisecond

	// maxChunkBytes limits the size of a chunk's events. Deleting overwrites them, which takes as
	// much space in the write-ahead log.
	chunkBytes = outbox.MaxEventBytes

	// shrinkBytesPerTx is how many bytes of free pages a transaction returns to the file system.
	chunkSpace = 800 << 10

	// Limits of one archive file.
	fileRows  = 100_000
	fileBytes = 64 << 20

	// Once the expired payloads and headers reach archiveAtOnceBytes, they are archived regardless
	// of MinArchiveEvents. A few large events could otherwise use up the disk budget while they wait.
	worthBytes = 4 << 20
)

// Options says which events to prune, and how.
type Options struct {
	Rule
	Needs outbox.Needs
	// Archive, when set, gets the events before they are deleted.
	Archive *Archive
	// MinArchiveEvents is the smallest number of events for which a file is written. Fewer events
	// stay in the log, unless they are large.
	MinArchive int
	// DryRun reports what would be pruned, and changes nothing.
	DryRun bool
	// WouldArchive makes a dry run without an Archive select the events of a run with one.
	WouldArchive bool
	// Progress, when set, is called after each chunk with the number of events that it deleted.
	Progress func(events int)
	// Failpoint, when set, is called at the named points; an error ends the run
	// there. For tests only.
	Failpoint func(point string) error
}

// Result describes the events that were pruned, or would be.
type Result struct {
	DryRun bool `json:"dry_run"`

	// From and Through are the log's horizon (the last pruned position) before and after the run.
	From    int64 `json:"from"`
	Through int64 `json:"pruned_through"`

	// Events counts the deleted events, and Bytes is the size of their payloads and headers.
	Events int64 `json:"events"`
	Bytes  int64 `json:"bytes"`

	// Kept counts the expired events that stay below the horizon, because they or earlier events
	// of their aggregates are parked.
	Kept int64 `json:"kept,omitempty"`

	// Holders lists what keeps the next expired event in the log, in log order.
	Holders []outbox.Holder `json:"held_by"`

	// Files has the paths of the archive files that were written.
	Files []string `json:"archived"`
}

// pruneState is the state that a Loop carries from one run to the next.
type memory struct {
	pace
	sizer sizer

	// revisitAfter is the position after which revisitKept continues.
	revisit int64

	// maxKeptPerRun ends revisitKept once it has seen this many events that must still be kept.
	// Zero means no limit.
	mostKept int64
}

// pruneRun is one pass over the expired events.
type run struct {
	Options
	db  *store.DB
	log *outbox.Log
	*memory

	// startedAt is the time at which ages are measured. With the current time, a run on a busy log
	// might never end.
	began  time.Time
	rows   int
	result Result
}

// Prune deletes the expired events that have no holder, oldest first, and then calls Erase. It can
// be interrupted at any time, and the next call continues the work. Several processes may prune the
// same log.
//
// It returns ErrNoRule, ErrNotStored, ErrConflict, or an error of ctx or the store. The Result is
// accurate even then.
func Prune(ctx context.Context, db *store.DB, log *outbox.Log, o Options) (Result, error) {
	result, err := prune(ctx, db, log, o, &memory{pace: pace{database: db.Path()}})
	if err != nil {
		return result, err
	}
	if o.DryRun {
		return result, nil
	}
	return result, Erase(ctx, db)
}

func prune(ctx context.Context, db *store.DB, log *outbox.Log, o Options, m *memory) (Result, error) {
	r := &run{
		Options: o,
		db:      db,
		log:     log,
		memory:  m,
		began:   db.Now(),
		rows:    initialChunkRows,
		result:  Result{DryRun: o.DryRun, Holders: []outbox.Holder{}, Files: []string{}},
	}
	if err := r.all(ctx); err != nil {
		return r.result, fmt.Errorf("prune: %w", err)
	}
	return r.result, nil
}

func (r *run) all(ctx context.Context) error {
	if err := r.check(); err != nil {
		return err
	}
	if err := damage.CheckMayDelete(r.db.Path()); err != nil {
		return err
	}

	var err error
	if r.Needs.PassParked, err = PassesParked(ctx, private.Reader(r.db)); err != nil {
		return err
	}
	err = r.readLogStart(ctx)
	r.result.From = r.result.Through // The result must be consistent after an error too.
	if err != nil {
		return err
	}

	if err := r.revisitKept(ctx); err != nil {
		return err
	}
	return r.deleteExpired(ctx)
}

// deleteExpired deletes batches of expired events until none is left, and then shrinks the file.
func (r *run) deleteExpired(ctx context.Context) error {
	for {
		events, err := r.prepareBatch(ctx)
		if err != nil {
			return errors.Join(err, r.shrink(ctx))
		}
		if len(events) == 0 {
			return r.shrink(ctx)
		}

		err = r.delete(ctx, events)
		if isOutdated(err) {
			err = r.readLogStart(ctx)
		}
		if err != nil {
			return err
		}
	}
}

// prepareBatch returns the next events to delete. If there is an archive, it stores them first.
func (r *run) prepareBatch(ctx context.Context) ([]outbox.Extent, error) {
	events, err := r.gather(ctx)
	if err != nil {
		return nil, err
	}

	needsArchiving := len(events) > 0 && r.Archive != nil && !r.DryRun
	if !needsArchiving {
		return events, nil
	}
	return r.archive(ctx, events)
}

// CanPrunePastParked reports whether pruning may keep a parked event and continue after it. It may
// not in a log of format 4 or older: that log's service expects no event below the horizon, and
// there is no table for age marks.
func PassesParked(ctx context.Context, q store.Querier) (bool, error) {
	return parked.HasTable(ctx, q, "outlog_pruned_times")
}

// isBatchOutdated reports whether a deletion failed because the log has changed since the events
// were selected: they now have a holder, or another process has pruned.
func isOutdated(err error) bool {
	_, blocking := errors.AsType[*outbox.HeldError](err)
	return blocking || errors.Is(err, outbox.ErrHorizonMoved)
}

// revisitKept examines the events that earlier runs kept below the horizon because of a parked
// event, and deletes those that are finished by now. After the last one it rewinds for the next run.
func (r *run) revisitKept(ctx context.Context) error {
	for r.mostKept == 0 || r.result.Kept < r.mostKept {
		page, err := r.log.Extents(ctx, r.revisit, chunkRows)
		if err != nil {
			r.revisit = 0
			return err
		}
		page = before(page, r.result.From)
		if len(page) == 0 {
			r.revisit = 0
			return nil
		}

		finished := slices.DeleteFunc(slices.Clone(page), func(e outbox.Extent) bool { return e.Kept })
		err = r.delete(ctx, finished)
		if isOutdated(err) {
			r.revisit = 0
			return r.readLogStart(ctx)
		}
		if err != nil {
			return err
		}

		r.revisit = page[len(page)-1].Position
		r.result.Kept += int64(len(page) - len(finished))
	}
	return nil
}

// readHorizonAndSize reads the log's horizon. It also measures the log if the rule limits its size.
func (r *run) readLogStart(ctx context.Context) (err error) {
	if r.result.Through, err = r.log.Horizon(ctx); err != nil {
		return err
	}
	if r.MaxBytes == 0 {
		return nil
	}
	return r.sizer.update(ctx, r.log, r.result.Through)
}

// selectBatch returns the oldest events that have expired and have no holder. A batch is one page
// of events, or as many as fit into one file if there is an archive.
func (r *run) gather(ctx context.Context) (events []outbox.Extent, err error) {
	after := r.result.Through
	for {
		page, err := r.readPrunablePage(ctx, after, r.sizer.bytes-sizeOf(events))
		if err != nil {
			return nil, err
		}
		events = append(events, page...)

		isLastPage := len(page) < chunkRows
		isBatchFull := r.Archive == nil || len(events) >= fileRows || bytesOf(events) >= fileBytes
		if isLastPage || isBatchFull {
			return events, nil
		}
		after = events[len(events)-1].Position
	}
}

// readPrunablePage returns up to maxChunkRows events after a position. It stops at the first event
// that has not expired or has a holder. logBytes is the size of the log after that position.
func (r *run) readPrunablePage(ctx context.Context, after, logBytes int64) ([]outbox.Extent, error) {
	page, err := r.log.Extents(ctx, after, chunkRows)
	if err != nil {
		return nil, err
	}
	if page, err = r.expired(ctx, r.log, page, logBytes, r.began); err != nil {
		return nil, err
	}
	if page, err = r.unneeded(ctx, after, page); err != nil {
		return nil, err
	}

	// Without PassParked, a parked event is a holder and would have ended the page. So any event
	// that is still marked as kept has finished since it was read.
	if !r.Needs.PassParked {
		for i := range page {
			page[i].Kept = false
		}
	}
	return page, nil
}

// cutAtFirstHolder returns the leading events that have no holder. It records the holders of the
// other events in the result.
func (r *run) unneeded(ctx context.Context, after int64, events []outbox.Extent) ([]outbox.Extent, error) {
	if len(events) == 0 {
		return nil, nil
	}
	last := events[len(events)-1].Position
	blocking, err := outbox.Holders(ctx, private.Reader(r.db), after, last, r.db.Now(), r.Needs)
	if err != nil {
		return events, err
	}

	// Events that wait for the log's first target may only be pruned into an archive.
	if r.Archive == nil && !r.WouldArchive {
		holder, err := Unoffered(ctx, private.Reader(r.db))
		if err != nil {
			return events, err
		}
		holdsEvents := holder != nil && holder.Position < last
		isFirstHolder := holdsEvents && (len(blocking) == 0 || holder.Position < blocking[0].Position)
		if isFirstHolder {
			blocking = append([]outbox.Holder{*holder}, blocking...)
		}
	}

	if len(blocking) == 0 {
		return events, nil
	}
	r.result.Holders = blocking
	return before(events, blocking[0].Position), nil
}

// eventsThrough returns the leading events up to and including a position.
func before(events []outbox.Extent, through int64) []outbox.Extent {
	end := sort.Search(len(events), func(i int) bool { return events[i].Position > through })
	return events[:end]
}

// deleteInChunks deletes events in short transactions, and pauses after each.
func (r *run) delete(ctx context.Context, events []outbox.Extent) error {
	for len(events) > 0 {
		chunk := firstChunk(events, r.rows)
		took, err := r.transact(ctx, chunk)
		if store.IsFull(err) && len(chunk) > 1 {
			// Even small events can change many pages of the indexes, so fewer of them may fit.
			r.rows = len(chunk) / 2
			continue
		}
		if err != nil {
			return err
		}

		events = events[len(chunk):]
		r.count(chunk)
		r.adjustChunkRows(len(chunk), took)
		if err := r.pause(ctx, took); err != nil {
			return err
		}
	}
	return nil
}

// adjustChunkRows sizes the next chunk to take about targetChunkTime, given that the last one took
// duration for rowCount events. The size at most halves or doubles in one step.
func (r *run) adjustChunkRows(rowCount int, duration time.Duration) {
	if duration <= 0 {
		return
	}

	idealRows := int(int64(rowCount) * int64(chunkTime) / int64(duration))
	lowerBound := max(r.rows/2, chunkRowsMin)
	upperBound := min(2*r.rows, chunkRows)
	r.rows = min(max(idealRows, lowerBound), upperBound)
}

// firstChunk returns the leading events that fit into maxRows and maxChunkBytes, but at least one.
func firstChunk(events []outbox.Extent, rows int) []outbox.Extent {
	var bytes int64
	for i, e := range events {
		bytes += e.Bytes
		isBeyondLimit := i >= rows || bytes > chunkBytes
		if isBeyondLimit && i > 0 {
			return events[:i]
		}
	}
	return events
}

// deleteChunk deletes events in one transaction, and returns for how long it held the writer. The
// commit is not synced, so a power cut may undo it as a whole.
func (r *run) transact(ctx context.Context, events []outbox.Extent) (took time.Duration, err error) {
	if r.DryRun {
		return 0, nil
	}

	last := events[len(events)-1].Position
	err = erasing(ctx, r.db, func(tx *store.Tx) error {
		start := time.Now()
		defer func() { took = time.Since(start) }()

		// If another process has pruned, the log is smaller than selectBatch assumed, and a size
		// limit may no longer apply to these events.
		const query = `SELECT pruned_through <> ? FROM outlog_meta`
		var moved bool
		if err := tx.QueryRowContext(ctx, query, r.result.Through).Scan(&moved); err != nil {
			return err
		}
		if moved {
			return outbox.ErrHorizonMoved
		}

		if err := r.dropCopies(ctx, tx, events); err != nil {
			return err
		}
		if err := r.log.Prune(ctx, tx, events, r.Needs); err != nil {
			return err
		}
		if err := relay.Forget(ctx, tx, last); err != nil {
			return err
		}

		advancesHorizon := last > r.result.Through
		hasAgeMarks := r.Needs.PassParked // See CanPrunePastParked.
		if advancesHorizon && hasAgeMarks {
			if err := noteAge(ctx, tx, events); err != nil {
				return err
			}
		}

		_, err := giveBackChunk(ctx, tx)
		return err
	})
	return took, err
}

// deleteDependentData deletes the inbox rows and the corrected payloads of the events that are not
// kept.
func (r *run) dropCopies(ctx context.Context, tx *store.Tx, events []outbox.Extent) error {
	const clearCorrectedPayloads = `
		UPDATE outlog_attempts INDEXED BY outlog_attempts_corrected
		SET payload = NULL
		WHERE payload IS NOT NULL AND position BETWEEN ? AND ?`

	for _, span := range r.deletedRanges(events) {
		if err := consumerstate.Forget(ctx, tx, span.first-1, span.last); err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, clearCorrectedPayloads, span.first, span.last); err != nil {
			return err
		}
	}
	return nil
}

type positionRange struct{ first, last int64 }

// deletedRanges groups the events that are not kept into ranges that contain no kept event.
func (r *run) deletedRanges(events []outbox.Extent) (ranges []positionRange) {
	// A batch from below the horizon lists only finished events, so any gap may hide a kept one.
	splitsAtGaps := events[0].Position <= r.result.Through

	for i, event := range events {
		if event.Kept {
			continue
		}

		followsDeleted := i > 0 && !events[i-1].Kept
		followsGap := i > 0 && event.Position != events[i-1].Position+1
		if !followsDeleted || (splitsAtGaps && followsGap) {
			ranges = append(ranges, positionRange{first: event.Position})
		}
		ranges[len(ranges)-1].last = event.Position
	}
	return ranges
}

// recordChunk adds a pruned chunk to the result, and reports the progress.
func (r *run) count(events []outbox.Extent) {
	if last := events[len(events)-1].Position; last > r.result.Through {
		r.result.Through = last
		r.sizer.pruned(events)
	}

	before := r.result.Events
	for _, e := range events {
		if e.Kept {
			r.result.Kept++
		} else {
			r.result.Events++
			r.result.Bytes += e.Bytes
		}
	}
	if r.Progress != nil {
		r.Progress(int(r.result.Events - before))
	}
}

// shrinkIfPruned shrinks the database file if the run has deleted events.
func (r *run) shrink(ctx context.Context) error {
	if r.result.Events == 0 || r.DryRun {
		return nil
	}
	return giveBack(ctx, r.db, &r.pace)
}

// shrinkFile returns the database's free pages to the file system, in short transactions.
func giveBack(ctx context.Context, db *store.DB, p *pace) error {
	return p.repeat(ctx, func() (bool, error) {
		var left int64
		err := update(ctx, db, func(tx *store.Tx) (err error) {
			left, err = giveBackChunk(ctx, tx)
			return err
		})
		return left > 0, err
	})
}

// shrinkOneStep shrinks the file by up to shrinkBytesPerTx, and returns how many more pages could
// be released.
func giveBackChunk(ctx context.Context, tx *store.Tx) (left int64, err error) {
	var pageSize int64
	if err := tx.QueryRowContext(ctx, `SELECT page_size FROM pragma_page_size`).Scan(&pageSize); err != nil {
		return 0, err
	}
	return tx.GiveBack(chunkSpace / pageSize)
}
