package node

import (
	"context"

	"outlog/consumer"
)

// repeatingSource injects duplicate deliveries, for tests. The failpoint "source.duplicate" repeats
// a delivery at once. "source.ack" repeats a whole batch at the next Fetch, as a server would after
// a lost acknowledgement.
type repeatingSource struct {
	consumer.Source
	hook    func(point string) error
	unacked []consumer.Delivery
}

func (f *repeatingSource) Fetch(ctx context.Context, max int) (out []consumer.Delivery, err error) {
	if f.unacked != nil {
		out = f.unacked
		f.unacked = nil
		return out, nil
	}

	got, err := f.Source.Fetch(ctx, max)
	if len(got) > 0 && f.hook("source.ack") != nil {
		f.unacked = got
	}

	for _, d := range got {
		out = append(out, d)
		if f.hook("source.duplicate") != nil {
			out = append(out, d)
		}
	}
	return out, err
}
