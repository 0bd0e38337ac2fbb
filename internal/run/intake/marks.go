package intake

import (
	"context"
	"errors"
	"time"
)

// Marks records the last row of each source from before the application started. Options.From then
// applies only up to that row, however late the intake begins.
type Marks struct {
	At      time.Time             `json:"at"`
	Sources map[string]sourceMark `json:"sources,omitempty"` // By name. Unreadable sources are left out.
}

// sourceMark describes a source by its last row.
type sourceMark struct {
	Absent  bool  `json:"absent,omitempty"`
	Empty   bool  `json:"empty,omitempty"`
	Many    bool  `json:"many,omitempty"`
	Number  int64 `json:"number,omitempty"`
	Key     int64 `json:"key,omitempty"`
	Content int64 `json:"content,omitempty"`
}

func (m sourceMark) ref() RowRef {
	return RowRef{Number: m.Number, keyHash: m.Key, contentHash: m.Content}
}

// Add records the source's last row before the application starts, so that --from now skips no row
// that is written later. It ignores an unreadable source, and does not close the source.
func (m *Marks) Add(ctx context.Context, source Source) {
	var mark sourceMark
	err := RetryWhileBusy(ctx, func() (err error) {
		mark, err = readMark(ctx, source)
		return err
	})
	if err != nil {
		return
	}

	if m.Sources == nil {
		m.Sources = map[string]sourceMark{}
	}
	m.Sources[source.Name()] = mark
}

// readMark describes where a source's table ends now: it is absent, is empty, or has a last row
// with this number and these hashes.
func readMark(ctx context.Context, source Source) (sourceMark, error) {
	batch, err := source.Read(ctx, minRowNumber)
	if errors.Is(err, ErrAbsent) {
		return sourceMark{Absent: true}, nil
	}
	if err != nil {
		return sourceMark{Empty: true}, err
	}
	if len(batch.Rows) == 0 {
		return sourceMark{Empty: true}, nil
	}

	last, err := source.Find(ctx, []int64{batch.Last})
	if err != nil {
		return sourceMark{}, err
	}
	if last[0] == nil { // The row was deleted between the two reads. ErrBusy makes the caller try again.
		return sourceMark{}, ErrBusy
	}

	ref := last[0].Ref()
	return sourceMark{
		Many:    batch.HasManyRows(),
		Number:  ref.Number,
		Key:     ref.keyHash,
		Content: ref.contentHash,
	}, nil
}

// startAtMark decides where the import of a new source starts, using the source's mark: the table's
// last row before outlog started the application. --from now skips the rows through the mark.
//
// lastSkipped is nil if no row is skipped. If isDecided is false, the caller must decide without
// the mark.
func (r *resolver) startAtMark(ctx context.Context) (lastSkipped *Row, isDecided bool, err error) {
	mark, hasMark := r.opts.Marks.Sources[r.source.Name()]
	isFromUnset := r.opts.From == ""
	switch {
	case !hasMark:
		return nil, false, nil
	case mark.Empty:
		return nil, true, nil
	case mark.Absent && isFromUnset:
		return nil, true, nil // The table has appeared since, so import all its rows.
	case mark.Absent:
		return nil, false, nil // With --from now, only the rows' times can tell which rows are old.
	}

	found, err := r.source.Find(ctx, []int64{mark.Number})
	if err != nil {
		return nil, false, err
	}
	hasMarkedRow := found[0] != nil && found[0].Ref() == mark.ref()
	if !hasMarkedRow {
		return nil, false, nil
	}

	if isFromUnset { // A few old rows are imported, but many need the operator's decision.
		return nil, !mark.Many, nil
	}
	return found[0], true, nil
}
