package node

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/engine/wakeup"
)

// pairSource is a source that delivers the next two sequences with each Fetch.
type pairSource struct{ seq uint64 }

func (s *pairSource) Fetch(context.Context, int) ([]wakeup.Delivery, error) {
	s.seq += 2
	return []wakeup.Delivery{{Seq: s.seq - 1}, {Seq: s.seq}}, nil
}

// TestFaultySource doubles the second delivery and loses the first acknowledgement.
func TestFaultySource(t *testing.T) {
	fail := failpoint.Fail(failpoint.ErrInjected)
	f := repeatingSource{Source: &pairSource{}, hook: failpoint.All(failpoint.At(failpoint.SourceDuplicate, 2, fail), failpoint.At(failpoint.SourceAck, 1, fail))}
	for _, want := range [][]uint64{{1, 2, 2}, {1, 2}, {3, 4}} {
		got, err := f.Fetch(t.Context(), 10)
		require.NoError(t, err)
		var seqs []uint64
		for _, d := range got {
			seqs = append(seqs, d.Seq)
		}
		require.Equal(t, want, seqs)
	}
}
