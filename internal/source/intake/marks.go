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
	m, known := o.opts.Marks.Sources[o.source.Name()]
	asks := o.opts.From == ""
	if !known || m.Absent || m.Empty {
		return nil, m.Empty || (m.Absent && asks), nil
	}
	found, err := o.source.Find(ctx, []int64{m.Number})
	if err != nil {
		return nil, false, err
	}
	if found[0] == nil {
		return nil, false, nil
	}
	switch {
	case found[0].Place() != m.place():
		return nil, false, nil
	case asks:
		return nil, !m.Many, nil
	}
	return found[0], true, nil
}
