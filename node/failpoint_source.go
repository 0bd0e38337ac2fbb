package node

import (
	"context"

	"outlog/internal/engine/wakeup"
)

// repeatingSource injects duplicate deliveries, for tests. The failpoint "source.duplicate" repeats
// a delivery at once. "source.ack" repeats a whole batch at the next Fetch, as a server would after
// a lost acknowledgement.
type repeatingSource struct {
	wakeup.Source
	hook    func(point string) error
	unacked []wakeup.Delivery
}

func (s *repeatingSource) Fetch(ctx context.Context, max int) (out []wakeup.Delivery, err error) {
	if s.unacked != nil {
		out = s.unacked
		s.unacked = nil
		return out, nil
	}

	batch, err := s.Source.Fetch(ctx, max)
	if len(batch) > 0 && s.hook("source.ack") != nil {
		s.unacked = batch
	}

	for _, d := range batch {
		out = append(out, d)
		if s.hook("source.duplicate") != nil {
			out = append(out, d)
		}
	}
	return out, err
}
