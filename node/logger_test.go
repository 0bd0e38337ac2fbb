package node_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/store"
)

// TestFailuresGoToTheDefaultLogger: a handler that fails is reported in the program's
// own log, and normal operation logs nothing.
func TestFailuresGoToTheDefaultLogger(t *testing.T) {
	var lines testkit.Lines
	was := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelDebug})))
	defer slog.SetDefault(was)
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir()})
	require.NoError(t, err)
	require.NoError(t, n.Handle(consumer.Options{Name: "stock", Start: consumer.Beginning, Routes: []consumer.Route{
		consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[placed]) error { return errors.New("no such shelf") })}}))
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	appendOne(t, n, "1", "Placed", 1)
	require.Eventually(t, func() bool { return lines.With("no such shelf") > 0 }, testkit.Limit, 5*time.Millisecond)
	stop()
	require.NoError(t, testkit.Receive(t, ended))
	require.NoError(t, n.Close())
	require.Zero(t, lines.With("level=INFO")+lines.With("level=DEBUG"), lines.String())
}
