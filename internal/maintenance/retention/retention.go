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
	chunkRows    = 1000
	chunkRowsMin = 20
	chunkTime    = 2 * time.Millisecond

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
	r := &run{Options: o, db: db, log: log, memory: m, began: db.Now(), rows: 100,
		result: Result{DryRun: o.DryRun, Holders: []outbox.Holder{}, Files: []string{}}}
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
	if r.Needs.PassParked, err = PassesParked(ctx, private.Reader(r.db)); err == nil {
		err = r.readLogStart(ctx)
	}
	r.result.From = r.result.Through
	if err == nil {
		err = r.revisitKept(ctx)
	}
	for err == nil {
		var events []outbox.Extent
		if events, err = r.gather(ctx); len(events) > 0 && r.Archive != nil && !r.DryRun {
			events, err = r.archive(ctx, events)
		}
		if err != nil || len(events) == 0 {
			return errors.Join(err, r.shrink(ctx))
		}
		err = r.delete(ctx, events)
		if isOutdated(err) {
			err = r.readLogStart(ctx)
		}
	}
	return err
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
		if page = before(page, r.result.From); err != nil || len(page) == 0 {
			r.revisit = 0
			return err
		}
		last := page[len(page)-1].Position
		finished := slices.DeleteFunc(slices.Clone(page), func(e outbox.Extent) bool { return e.Kept })
		if err := r.delete(ctx, finished); isOutdated(err) {
			r.revisit = 0
			return r.readLogStart(ctx)
		} else if err != nil {
			return err
		}
		r.revisit = last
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
	for after := r.result.Through; ; after = events[len(events)-1].Position {
		page, err := r.log.Extents(ctx, after, chunkRows)
		if err == nil {
			page, err = r.expired(ctx, r.log, page, r.sizer.bytes-sizeOf(events), r.began)
		}
		if err == nil {
			page, err = r.unneeded(ctx, after, page)
		}
		if err != nil {
			return nil, err
		}
		for i := range page { // such an event has finished since it was read, or it would have a holder
			page[i].Kept = page[i].Kept && r.Needs.PassParked
		}
		events = append(events, page...)
		if len(page) < chunkRows || r.Archive == nil || len(events) >= fileRows || bytesOf(events) >= fileBytes {
			return events, nil
		}
	}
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
	if r.Archive == nil && !r.WouldArchive {
		var h *outbox.Holder
		if h, err = Unoffered(ctx, private.Reader(r.db)); h != nil && h.Position < last && (len(blocking) == 0 || h.Position < blocking[0].Position) {
			blocking = append([]outbox.Holder{*h}, blocking...)
		}
	}
	if err != nil {
		return events, err
	}
	if len(blocking) == 0 {
		return events, nil
	}
	r.result.Holders = blocking
	return before(events, blocking[0].Position), nil
}

// eventsThrough returns the leading events up to and including a position.
func before(events []outbox.Extent, through int64) []outbox.Extent {
	return events[:sort.Search(len(events), func(i int) bool { return events[i].Position > through })]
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
		if took > 0 { // find out how many events can be deleted without holding up others for long
			r.rows = min(max(int(int64(len(chunk))*int64(chunkTime)/int64(took)), r.rows/2, chunkRowsMin), 2*r.rows, chunkRows)
		}
		if err := r.pause(ctx, took); err != nil {
			return err
		}
	}
	return nil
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
		var moved bool // then the log was smaller than gather took it to be
		if err := tx.QueryRowContext(ctx, `SELECT pruned_through <> ? FROM outlog_meta`, r.result.Through).Scan(&moved); err != nil {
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
		if last > r.result.Through && r.Needs.PassParked {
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
	revisited := events[0].Position <= r.result.Through // then kept events may lie between them
	for i := 0; i < len(events); i++ {
		if events[i].Kept {
			continue
		}
		first := events[i].Position
		for i+1 < len(events) && !events[i+1].Kept && (!revisited || events[i+1].Position == events[i].Position+1) {
			i++
		}
		if err := consumerstate.Forget(ctx, tx, first-1, events[i].Position); err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, `UPDATE outlog_attempts INDEXED BY outlog_attempts_corrected SET payload = NULL
			WHERE payload IS NOT NULL AND position BETWEEN ? AND ?`, first, events[i].Position); err != nil {
			return err
		}
	}
	return nil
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
