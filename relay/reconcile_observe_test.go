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
	*memory
	roundTrip time.Duration
	breaks    func() bool // asked before each message; may be nil

	roundTrips, messagesRead int
}

func (s *remoteStream) GetRange(ctx context.Context, firstSeq uint64, count int) (messages []*relay.Message, _ error) {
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
	scenario := func(name string, test func(*testing.T, *rig, *remoteStream)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, stream := newLog(t), &memory{}
				r.append(unconfirmed)
				r.relay(stream, options)
				r.exec(`UPDATE outlog_relay SET position = 0, event_id = '', stream_seq = 0`)
				r.exec(`DELETE FROM outlog_publications`)
				test(t, r, &remoteStream{memory: stream, roundTrip: 300 * time.Millisecond})
			})
		})
	}
	runFor := func(r *rig, stream *remoteStream, duration time.Duration) {
		_, stop := r.start(stream, options)
		time.Sleep(duration)
		stop()
	}

	scenario("takes few round trips", func(t *testing.T, r *rig, stream *remoteStream) {
		runFor(r, stream, 5*time.Second)

		require.Len(t, r.stream(stream), unconfirmed)
		require.Less(t, stream.roundTrips, 10)
	})

	scenario("keeps its progress when the link breaks", func(t *testing.T, r *rig, stream *remoteStream) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
		stream.breaks = func() bool { return random.IntN(20) == 0 }

		runFor(r, stream, 2*time.Minute)

		require.Equal(t, unconfirmed, stream.messagesRead, "no message is read twice")
		require.Len(t, r.stream(stream), unconfirmed)
	})

	scenario("stores its progress on a slow link", func(t *testing.T, r *rig, stream *remoteStream) {
		stream.roundTrip = 5 * time.Second
		r.start(stream, options)

		time.Sleep(16 * time.Second)

		require.NotEqual(t, []string{"0"}, r.list(`SELECT position FROM outlog_relay`))
	})

	scenario("stops at the first message of another log", func(t *testing.T, r *rig, stream *remoteStream) {
		stream.msgs[0].LogID = "another log"
		re, err := relay.New(r.db, r.log, stream, options)
		require.NoError(t, err)

		plan, err := re.Plan(t.Context())

		require.NoError(t, err)
		require.True(t, plan.Refused)
		require.Equal(t, 1, stream.messagesRead)
	})
}
