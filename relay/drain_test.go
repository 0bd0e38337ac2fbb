package relay_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/relay"
)

// interruptedPublisher stops the relay during its first publish. Those messages then reach the stream
// one at a time, each just before the relay's next publish.
type interruptedPublisher struct {
	*fakeStream
	stopRelay context.CancelFunc // nil after the first publish
	inFlight  []relay.Message
}

func (p *interruptedPublisher) Append(ctx context.Context, base uint64, messages []relay.Message) (int, error) {
	if p.stopRelay != nil {
		p.stopRelay()
		p.stopRelay, p.inFlight = nil, messages
		return 0, relay.ErrOutage
	}

	if len(p.inFlight) > 0 {
		p.msgs = append(p.msgs, p.inFlight[0])
		p.inFlight = p.inFlight[1:]
	}
	return p.fakeStream.Append(ctx, base, messages)
}

func TestShutdownPublishesTheRestAfterLateMessages(t *testing.T) {
	t.Parallel()
	const events = 7
	f := newFixture(t)
	f.appendEvents(events)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	stream := &interruptedPublisher{fakeStream: &fakeStream{}, stopRelay: stop}
	r, err := relay.New(f.db, f.log, stream, relay.Options{WindowRows: 3, DrainTimeout: testkit.Limit})
	require.NoError(t, err)

	require.NoError(t, r.Run(ctx))

	require.Equal(t, events, stream.messageCount())
}

func TestShutdownEndsAtAConflictThatStays(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.appendEvents(1)
	ctx, stop := context.WithCancel(t.Context())
	stop()
	stream := &faultyPublisher{Publisher: &fakeStream{}, fault: func(*relay.Message) error { return relay.ErrConflict }}
	r, err := relay.New(f.db, f.log, stream, relay.Options{DrainTimeout: testkit.Limit})
	require.NoError(t, err)

	require.NoError(t, r.Run(ctx))

	require.Equal(t, 2, stream.publishCount(), "one publish and one retry")
}
