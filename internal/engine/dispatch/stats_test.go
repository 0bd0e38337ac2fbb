package dispatch

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/parked"
	"outlog/store"
)

func TestFailedFlushKeepsTheTimesOfProbes(t *testing.T) {
	before, during := time.Unix(1, 0), time.Unix(2, 0)
	s := NewStats(nil, parked.Queue{}, nil)
	s.unstored.FailedAgain = map[string]time.Time{"a": before, "b": before}

	err := s.flush(t.Context(), func(context.Context, txWork) error {
		s.unstored.FailedAgain = map[string]time.Time{"b": during}
		return store.ErrUnavailable
	})
	require.ErrorIs(t, err, store.ErrUnavailable)
	require.Equal(t, map[string]time.Time{"a": before, "b": during}, s.unstored.FailedAgain)
}
