package broker

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

const publishedBeforeFailure = 20

// publisherAfterFailedRead returns a publisher whose last read has failed, and an administrator's
// handle of its stream, which is on an external server.
func publisherAfterFailedRead(t *testing.T, config jetstream.StreamConfig) (*publisher, jetstream.Stream) {
	options := fastOptions(t)
	options.NATS.URL = startExternalServer(t).ClientURL()

	conn, err := nats.Connect(options.NATS.URL, nats.Timeout(testkit.Limit))
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn)
	require.NoError(t, err)
	config.Name, config.Subjects = "OUTLOG_"+options.LogID, []string{"outlog.>"}
	stream, err := js.CreateStream(deadline(t), config)
	require.NoError(t, err)

	_, started, _ := startBroker(t, options)
	p := started.(*publisher)
	_, err = p.Append(deadline(t), 0, messages(1, publishedBeforeFailure))
	require.NoError(t, err)

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = p.GetRange(cancelled, 1, 1)
	require.Error(t, err)
	return p, stream
}

func TestRandomRangesOfHeaders(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	p, stream := publisherAfterFailedRead(t, jetstream.StreamConfig{})
	isStored := map[uint64]bool{}
	for i := range uint64(publishedBeforeFailure) {
		isStored[i+1] = true
	}

	for _, index := range random.Perm(publishedBeforeFailure) {
		deleted := uint64(index + 1)
		require.NoError(t, stream.DeleteMsg(deadline(t), deleted))
		delete(isStored, deleted)
		firstSeq, count := random.Uint64N(publishedBeforeFailure+3), 1+random.IntN(publishedBeforeFailure)

		got, err := p.GetRange(deadline(t), firstSeq, count)

		require.NoError(t, err)
		require.Len(t, got, count)
		for i := range got {
			if seq := firstSeq + uint64(i); isStored[seq] {
				want := message(int64(seq))
				want.Record.Payload = nil
				require.Equal(t, &want, got[i])
			} else {
				require.Nil(t, got[i])
			}
		}
	}

	// On a busy machine, a deletion may outlast the reader's wait for it. A leaked consumer would stay for longer.
	require.Eventually(t, func() bool {
		info, err := stream.Info(t.Context())
		return err == nil && info.State.Consumers == 0
	}, inactiveThreshold*2/3, 10*time.Millisecond)
}

func TestReadAfterAFailure(t *testing.T) {
	t.Parallel()
	first := message(1)

	t.Run("returns to whole messages if no consumer is allowed", func(t *testing.T) {
		p, stream := publisherAfterFailedRead(t, jetstream.StreamConfig{MaxConsumers: 1})
		_, err := stream.CreateConsumer(deadline(t), jetstream.ConsumerConfig{Durable: "other"})
		require.NoError(t, err)
		_, err = p.GetRange(deadline(t), 1, 1)
		require.Error(t, err)

		got, err := p.GetRange(deadline(t), 1, 1)

		require.NoError(t, err)
		require.Equal(t, &first, got[0])
	})

	t.Run("does not consume a work queue", func(t *testing.T) {
		p, _ := publisherAfterFailedRead(t, jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy})

		got, err := p.GetRange(deadline(t), 1, 1)

		require.NoError(t, err)
		require.Equal(t, &first, got[0])
		require.EqualValues(t, publishedBeforeFailure, tail(t, p).Msgs)
	})

	t.Run("Get still returns the payload", func(t *testing.T) {
		p, _ := publisherAfterFailedRead(t, jetstream.StreamConfig{})

		got, err := p.Get(deadline(t), 1)

		require.NoError(t, err)
		require.Equal(t, first, got)
	})
}
