package intake

import (
	"context"
	"errors"
	"time"
)

// Marks records the last row of each source from before the application started. Options.From then
// applies only up to that row, however late the intake begins.
type Marks struct {
	At      time.Time       `json:"at"`
	Sources map[string]mark `json:"sources,omitempty"` // By name. Unreadable sources are left out.
}

// mark describes a source by its last row.
type mark struct {
	Absent  bool  `json:"absent,omitempty"`
	Empty   bool  `json:"empty,omitempty"`
	Many    bool  `json:"many,omitempty"`
	Number  int64 `json:"number,omitempty"`
	Key     int64 `json:"key,omitempty"`
	Content int64 `json:"content,omitempty"`
}

func (m mark) place() Place { return Place{Number: m.Number, mark: m.Key, content: m.Content} }

// Add records the source's last row, unless the source is unreadable. It does not close the source.
func (m *Marks) Add(ctx context.Context, source Source) {
	var found mark
	err := WhileBusy(ctx, func() (err error) {
		found, err = markOf(ctx, source)
		return err
	})
	if err != nil {
		return
	}

	if m.Sources == nil {
		m.Sources = map[string]mark{}
	}
	m.Sources[source.Name()] = found
}

func markOf(ctx context.Context, source Source) (mark, error) {
	b, err := source.Read(ctx, beforeAll)
	if errors.Is(err, ErrAbsent) {
		return mark{Absent: true}, nil
	}
	if err != nil {
		return mark{Empty: true}, err
	}
	if len(b.Rows) == 0 {
		return mark{Empty: true}, nil
	}

	last, err := source.Find(ctx, []int64{b.Last})
	if err != nil {
		return mark{}, err
	}
	if last[0] == nil {
		return mark{}, ErrBusy
	}

	p := last[0].Place()
	return mark{
		Many:    b.IsMany(),
		Number:  p.Number,
		Key:     p.mark,
		Content: p.content,
	}, nil
}

// startAtMark chooses a new source's start from Options.Marks, and returns the last row to skip, or
// nil for none. isDecided is false if the mark is missing, outdated or not enough to decide.
func (o *origin) startAtMark(ctx context.Context) (skipped *Row, decided bool, err error) {
	m, hasMark := o.opts.Marks.Sources[o.source.Name()]
	isFromUnset := o.opts.From == ""
	switch {
	case !hasMark:
		return nil, false, nil
	case m.Empty:
		return nil, true, nil
	case m.Absent: // With --from now, only the rows' times can tell which rows are old.
		return nil, isFromUnset, nil
	}

	found, err := o.source.Find(ctx, []int64{m.Number})
	if err != nil {
		return nil, false, err
	}
	hasMarkedRow := found[0] != nil && found[0].Place() == m.place()
	if !hasMarkedRow {
		return nil, false, nil
	}

	if isFromUnset { // A few old rows are imported, but many need the operator's decision.
		return nil, !m.Many, nil
	}
	return found[0], true, nil
}
