package capture

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/engine/health"
	"outlog/internal/source/captured"
)

// guard stops a scan that would delete more than half of the rows. An application may be
// refilling the table, or may have started on an empty file by mistake. The zero value passes.
type guard struct {
	rows     int64 // of the copy when the scan began
	gone     int64 // rows of the copy that the walk has not met so far
	accepted int64 // deletions that an operator has allowed
}

// guard returns the guard for a walk, given the number of rows in the copy.
func (s *scan) guard(copied int64) *guard {
	return &guard{rows: s.record.Rows, gone: copied, accepted: s.record.Accepted}
}

// passed reports whether so many rows were met that the rest of the walk cannot matter. A consent
// also covers a few more rows, or it would always be out of date on a busy table.
func (g *guard) passed() bool {
	return g.gone-g.accepted < captured.ManyDeletions || 2*g.gone <= g.rows
}

// count notes the rows of a chunk that the copy has. same says that it has all of them.
func (g *guard) count(ctx context.Context, copy *tableCopy, c *chunk, same bool) (err error) {
	n := int64(c.len())
	if !same && !g.passed() {
		n, err = copy.count(ctx, c.ids())
	}
	g.gone -= n
	return err
}

// verdict returns a heldError at the end of a walk that has not passed.
func (g *guard) verdict() error {
	if g.passed() {
		return nil
	}
	return heldError{g.gone, g.rows}
}

// heldError says that a scan waits for an operator.
type heldError struct{ gone, rows int64 }

func (e heldError) Error() string {
	return fmt.Sprintf("%s of its %s rows are gone, and their deletion has not been accepted", health.Grouped(e.gone), health.Grouped(e.rows))
}

// errPassed ends a walk that was only for the guard.
var errPassed = errors.New("the guard has passed")

// guardAgain repeats the count before many rows are deleted from a file that has changed. A table
// that was emptied during the walk has passed the guard with rows that are gone by now.
func (s *scan) guardAgain(ctx context.Context) error {
	missing, copied, err := s.copy.sizes(ctx)
	if err != nil || missing < captured.ManyDeletions || !s.file.Changed() {
		return err
	}
	hashes, err := s.copy.hashes(ctx)
	if err != nil {
		return err
	}
	g := s.guard(copied)
	err = s.walk(ctx, s.shape, func(c *chunk) error {
		if err := g.count(ctx, s.copy, c, hashes[c.name] == c.hash); err != nil || !g.passed() {
			return err
		}
		return errPassed
	})
	if err != nil && !errors.Is(err, errPassed) {
		return err
	}
	return g.verdict()
}
