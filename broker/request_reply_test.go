package broker

import (
	"context"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/internal/testkit"
)

// TestQuestionWithoutRoom gets Busy at once, while an earlier one is being answered. A question
// that is larger than the room is answered when it is alone.
func TestQuestionWithoutRoom(t *testing.T) {
	t.Parallel()
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true})
	require.NoError(t, err)
	s.Start()
	defer s.Shutdown()
	require.True(t, s.ReadyForConnections(testkit.Limit))
	line := func() *Line {
		l, err := NewLine(NATS{URL: s.ClientURL()}, t.Name(), nil)
		require.NoError(t, err)
		t.Cleanup(l.Close)
		return l
	}
	ctx, stop := context.WithCancel(testkit.Limited(t))
	defer stop()
	ready, begun, goOn, ended := make(chan struct{}), make(chan struct{}), make(chan struct{}), make(chan error, 1)
	answering, asking := line(), line()
	go func() {
		ended <- answering.Answer(ctx, []string{"q"}, Answers{Room: 4, Busy: []byte("busy"), Ready: func() { close(ready) },
			Answer: func(ctx context.Context, _ string, question []byte) []byte {
				close(begun)
				select {
				case <-goOn:
				case <-ctx.Done():
				}
				return question
			}})
	}()
	testkit.Receive(t, ready)
	ask := func(question string) string {
		answer, err := asking.Ask(ctx, "q", []byte(question))
		if err != nil {
			return err.Error()
		}
		return string(answer)
	}
	first := make(chan string, 1)
	go func() { first <- ask("more than the room") }()
	testkit.Receive(t, begun)
	require.Equal(t, "busy", ask("?"))
	close(goOn)
	require.Equal(t, "more than the room", testkit.Receive(t, first))
	stop()
	require.NoError(t, testkit.Receive(t, ended))
}
