package relay_test

import (
	"context"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/relay"
)

// remoteStream reads a range of messages in one round trip.
type remoteStream struct {
	*fakeStream
	roundTrip time.Duration
	breaks    func() bool // asked before each message; may be nil

	roundTrips, messagesRead int
	lastSeq                  uint64
	isObservationNew         bool
}

func (s *remoteStream) Tail(ctx context.Context) (relay.Tail, error) {
	tail, err := s.fakeStream.Tail(ctx)
	s.lastSeq, s.isObservationNew = tail.LastSeq, true
	return tail, err
}

func (s *remoteStream) GetRange(ctx context.Context, firstSeq uint64, count int) (messages []*relay.Message, _ error) {
	// Each observation begins with the last message. That read is not part of the comparison.
	if firstSeq == s.lastSeq && s.isObservationNew {
		s.isObservationNew = false
		message, err := s.Get(ctx, firstSeq)
		return []*relay.Message{&message}, err
	}

	s.roundTrips++
	time.Sleep(s.roundTrip)
	for i := range uint64(count) {
		if ctx.Err() != nil || (s.breaks != nil && s.breaks()) {
			return messages, errTimeout
		}
		message, err := s.Get(ctx, firstSeq+i)
		if err != nil {
			return messages, err
		}
		s.messagesRead++
		messages = append(messages, &message)
	}
	return messages, nil
}

func TestComparisonOverAWeakLink(t *testing.T) {
	const unconfirmed = 400
	options := relay.Options{External: true}
	scenario := func(name string, test func(*testing.T, *relayFixture, *remoteStream)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, stream := newFixture(t), &fakeStream{}
				f.appendEvents(unconfirmed)
				f.publishAll(stream, options)
				f.resetCursor()
				test(t, f, &remoteStream{fakeStream: stream, roundTrip: 300 * time.Millisecond})
			})
		})
	}
	runFor := func(f *relayFixture, stream *remoteStream, duration time.Duration) {
		_, stop := f.startRelay(stream, options)
		time.Sleep(duration)
		stop()
	}

	scenario("takes few round trips", func(t *testing.T, f *relayFixture, stream *remoteStream) {
		runFor(f, stream, 5*time.Second)

		require.Len(t, f.verifiedStream(stream), unconfirmed)
		// Batches have 1, 4, 16, 64 and then 128 messages (readBatchGrowth, maxReadBatchRows).
		require.Less(t, stream.roundTrips, 10)
	})

	scenario("keeps its progress when the link breaks", func(t *testing.T, f *relayFixture, stream *remoteStream) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
		stream.breaks = func() bool { return random.IntN(20) == 0 }

		runFor(f, stream, 2*time.Minute)

		require.Equal(t, unconfirmed, stream.messagesRead, "no message is read twice")
		require.Len(t, f.verifiedStream(stream), unconfirmed)
	})

	scenario("stores its progress on a slow link", func(t *testing.T, f *relayFixture, stream *remoteStream) {
		stream.roundTrip = 5 * time.Second
		f.startRelay(stream, options)

		time.Sleep(16 * time.Second)

		require.NotEqual(t, []string{"0"}, f.queryStrings(`SELECT position FROM outlog_relay`))
	})

	scenario("stops at the first message of another log", func(t *testing.T, f *relayFixture, stream *remoteStream) {
		stream.msgs[0].LogID = "another log"
		r, err := relay.New(f.db, f.log, stream, options)
		require.NoError(t, err)

		plan, err := r.Plan(t.Context())

		require.NoError(t, err)
		require.True(t, plan.Refused)
		require.Equal(t, 1, stream.messagesRead)
	})
}
