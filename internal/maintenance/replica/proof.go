//lint:file-ignore ST1005 Litestream is a name.

package replica

import (
	"context"
	"errors"
	"io/fs"
	"slices"

	"outlog/internal/base/platform"
)

// If SQLite restarts a -wal while no Litestream reads the file, the next Litestream may skip the end of the earlier
// generation, and still reports success. Its LTX files say which part of which generation each has, so outlog follows
// them, and requires a proof at each change of the generation. README.md lists the proofs.

var (
	errSkipped   = errors.New("Litestream was interrupted, and may have skipped commits, which corrupts its replica")
	errUndecided = errors.New("Litestream has not yet copied a commit of the file's new -wal; the next commit ends this")
	errFolder    = errors.New("outlog cannot check Litestream's folder")
)

// proof is what outlog has concluded from the LTX files of a database.
type proof struct {
	Last cursor `json:"last"`

	// Reader is the start time of the Litestream that has run without a break since Last, or "".
	Reader string `json:"reader,omitempty"`

	// WasStopped is true if a Litestream has run without the file since Last, as after `litestream stop`.
	WasStopped bool `json:"stopped,omitempty"`

	// IsInDoubt lasts until Litestream has copied the whole file, as it does for a new replica.
	IsInDoubt bool `json:"doubt,omitempty"`
}

// withoutProgress returns the proof without the progress within one generation, which each upload changes.
func (p proof) withoutProgress() proof {
	p.Last.TXID = 0
	p.Last.End = 0
	return p
}

// isReadBy reports whether a Litestream is known to have made the last LTX file, or to have continued from it.
func (p proof) isReadBy(litestream process) bool {
	return p.Last.TXID > 0 && p.Reader == litestream.StartedAt
}

// listEvidence returns the numbers of the LTX files from Last on, and maybe of earlier ones. uploadedID is 0 after a
// failed upload. The usual round reads no directory, which may have a hundred thousand files.
func (p proof) listEvidence(database string, current process, uploadedID uint64) (ids []uint64, err error) {
	const maxUnlisted = 100
	isShortStep := p.Last.TXID <= uploadedID && uploadedID-p.Last.TXID <= maxUnlisted
	if !p.isReadBy(current) || !isShortStep || !platform.Exists(ltxPath(database, uploadedID)) {
		return listLTX(database)
	}

	for id := p.Last.TXID; id <= uploadedID; id++ {
		ids = append(ids, id)
	}
	return ids, nil
}

// extend returns the proof after the LTX files with the given numbers, which current and its predecessors have made.
func (p proof) extend(ctx context.Context, database string, ids []uint64, current process) (proof, error) {
	if p.isOfOtherReplica(database, ids) {
		p.Last = cursor{}
	}

	hasOneReader := p.isReadBy(current)
	firstNew, _ := slices.BinarySearch(ids, p.Last.TXID+1)
	for _, id := range ids[firstNew:] {
		next, isInDoubt, err := p.judge(ctx, database, id, hasOneReader && !p.WasStopped)
		if errors.Is(err, fs.ErrNotExist) { // It has just expired.
			continue
		}
		if err != nil {
			return proof{}, err
		}

		p.Last = next.cursor
		p.IsInDoubt = isInDoubt
		hasOneReader = hasOneReader || current.startedBefore(next.madeAt)
	}

	if hasOneReader {
		p.Reader = current.StartedAt
	}
	return p, nil
}

// isOfOtherReplica reports whether the LTX files are not those that Last was read from. Only a new replica has lower
// numbers, or other frames under a known number.
func (p proof) isOfOtherReplica(database string, ids []uint64) bool {
	if lastOf(ids) < p.Last.TXID {
		return true
	}
	known, err := readLTX(database, p.Last.TXID)
	if err != nil {
		return false // It has expired.
	}
	return known.cursor != p.Last
}

// afterUpload returns the proof once current has reported a complete upload, and extend has seen its files.
func (p proof) afterUpload(database string, current process) (proof, error) {
	if p.isReadBy(current) && !p.WasStopped {
		return p, nil
	}

	// A Litestream that finds no commit in a new generation makes no file, even if it has skipped some.
	if !p.IsInDoubt && !isCurrentWAL(database, p.Last.Salts) {
		return p, errUndecided
	}

	p.Reader = current.StartedAt
	p.WasStopped = false
	return p, nil
}

// judge reads the next LTX file, and reports whether the replica is in doubt after it. hasOneReader says that one
// Litestream has made both files, and has held its read in between.
func (p proof) judge(
	ctx context.Context, database string, id uint64, hasOneReader bool,
) (next ltxFile, isInDoubt bool, err error) {
	if next, err = readLTX(database, id); err != nil {
		return ltxFile{}, false, err
	}
	isSameGeneration := next.Salts == p.Last.Salts
	if isSameGeneration && next.start > walHeaderBytes {
		return next, p.IsInDoubt, nil
	}

	pages, err := next.pages()
	if err != nil {
		return ltxFile{}, false, err
	}

	hasNoRecord := p.Last == cursor{} // The past must then be taken on trust.
	switch {
	case next.isWholeCopy(pages):
		return next, false, nil
	case p.IsInDoubt || isSameGeneration || hasNoRecord:
		return next, p.IsInDoubt, nil
	case next.TXID != p.Last.TXID+1: // The files in between have expired.
		return next, !hasOneReader, nil
	}

	isComplete, err := p.hasCopiedGeneration(ctx, database, next, pages, hasOneReader)
	return next, !isComplete, err
}

// hasCopiedGeneration reports whether Litestream is proven to have all commits of the generation of Last. next is the
// first LTX file of a later one.
func (p proof) hasCopiedGeneration(
	ctx context.Context, database string, next ltxFile, pages pageSet, hasOneReader bool,
) (bool, error) {
	tail := readTail(database, p.Last, next)
	switch {
	case tail == tailHasCommits:
		return false, nil
	case hasOneReader:
		return true, nil
	case tail == tailTruncated && !p.WasStopped:
		return true, nil
	case !next.Salts.follows(p.Last.Salts):
		return false, nil
	case tail == tailEmpty:
		return true, nil
	}

	// Litestream writes to its counter only after its own checkpoint, before which it has copied all frames.
	page, err := pageOfCounter(ctx, database)
	if err != nil {
		return false, err
	}
	return pages.has(page), nil
}

// pageOfCounter returns the only page of Litestream's table _litestream_seq, or 0.
func pageOfCounter(ctx context.Context, database string) (page uint32, err error) {
	read, err := beginRead(ctx, database)
	if err != nil {
		return 0, err
	}
	defer read.end()

	const query = `SELECT coalesce(max(rootpage), 0) FROM sqlite_schema WHERE name = '_litestream_seq'`
	err = read.db.QueryRowContext(ctx, query).Scan(&page)
	return page, err
}
