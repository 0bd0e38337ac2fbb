package bench

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// bareJetStream is JetStream without outlog: an in-process server with the same settings as
// outlog's embedded server, and one connection.
type bareJetStream struct {
	server *server.Server
	conn   *nats.Conn
	js     jetstream.JetStream
}

var errServerStart = errors.New("the NATS server does not start")

func openBareJetStream(dir string) (*bareJetStream, error) {
	s, err := server.NewServer(&server.Options{
		DontListen:   true,
		NoSigs:       true,
		NoLog:        true,
		JetStream:    true,
		StoreDir:     dir,
		SyncInterval: time.Second,
		MaxPayload:   2 << 20,
		MaxPending:   64 << 20,
	})
	if err != nil {
		return nil, err
	}

	s.Start()
	if !s.ReadyForConnections(10 * time.Second) {
		s.Shutdown()
		return nil, errServerStart
	}

	j := &bareJetStream{server: s}
	if j.conn, err = nats.Connect("", nats.InProcessServer(s)); err != nil {
		j.close()
		return nil, err
	}
	if j.js, err = jetstream.New(j.conn, jetstream.WithPublishAsyncMaxPending(maxPendingPublishes)); err != nil {
		j.close()
		return nil, err
	}
	return j, nil
}

// maxPendingPublishes limits the publishes that wait for their acknowledgement.
const maxPendingPublishes = 512

func (j *bareJetStream) close() {
	if j.conn != nil {
		j.conn.Close()
	}
	j.server.Shutdown()
	j.server.WaitForShutdown()
}

// stream returns the only stream of the server.
func (j *bareJetStream) stream(ctx context.Context) (jetstream.Stream, error) {
	names := j.js.StreamNames(ctx)
	for name := range names.Name() {
		return j.js.Stream(ctx, name)
	}
	return nil, errors.Join(jetstream.ErrStreamNotFound, names.Err())
}

// fetchAll fetches the first n messages of the stream. It calls handle for each, and
// acknowledges it.
func (j *bareJetStream) fetchAll(ctx context.Context, n int, handle func(jetstream.Msg)) error {
	s, err := j.stream(ctx)
	if err != nil {
		return err
	}
	consumer, err := s.CreateConsumer(ctx, jetstream.ConsumerConfig{
		Durable:       "bench",
		AckPolicy:     jetstream.AckExplicitPolicy,
		MaxAckPending: 2 * fetchSize,
	})
	if err != nil {
		return err
	}

	for fetched := 0; fetched < n; {
		batch, err := consumer.Fetch(min(fetchSize, n-fetched))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			handle(m)
			if err := m.Ack(); err != nil {
				return err
			}
			fetched++
		}
		if err := batch.Error(); err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

const fetchSize = 512

// streamDir is where a node keeps its stream.
func streamDir(dir string) string { return filepath.Join(dir, "jetstream") }

// readPublished returns the first n messages that a relay has published in dir, and the stream's
// configuration. It removes their expected sequence, so that they can be published repeatedly.
func readPublished(
	ctx context.Context, dir string, n int,
) (msgs []*nats.Msg, config jetstream.StreamConfig, err error) {
	j, err := openBareJetStream(streamDir(dir))
	if err != nil {
		return nil, config, err
	}
	defer j.close()

	stream, err := j.stream(ctx)
	if err != nil {
		return nil, config, err
	}

	err = j.fetchAll(ctx, n, func(m jetstream.Msg) {
		header := m.Headers()
		header.Del("Nats-Expected-Last-Sequence")
		msgs = append(msgs, &nats.Msg{Subject: m.Subject(), Header: header, Data: m.Data()})
	})
	return msgs, stream.CachedInfo().Config, err
}

// publishAll publishes n messages asynchronously, cycling through msgs, and then waits for all
// acknowledgements.
func (j *bareJetStream) publishAll(ctx context.Context, msgs []*nats.Msg, n int) error {
	futures := make([]jetstream.PubAckFuture, 0, n)
	for i := range n {
		f, err := j.js.PublishMsgAsync(msgs[i%len(msgs)], jetstream.WithStallWait(10*time.Second))
		if err != nil {
			return err
		}
		futures = append(futures, f)
	}

	for _, f := range futures {
		select {
		case <-f.Ok():
		case err := <-f.Err():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
