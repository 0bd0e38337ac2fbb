package target_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/mirror"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
	"outlog/target"
)

func TestStartOnANewMirrorRefersToTheSource(t *testing.T) {
	testkit.NeedsPrograms(t, "sh")
	const token = "a-token-of-sixteen-characters"
	ctx, calls := testkit.Limited(t), t.TempDir()

	source, err := node.Open(ctx, node.Options{Dir: t.TempDir(), NATS: broker.NATS{Listen: "127.0.0.1:0", Token: token}})
	require.NoError(t, err)
	defer source.Close()
	require.NoError(t, source.Start(ctx))
	publish := func(count int) {
		for i := range count {
			require.NoError(t, source.Update(ctx, func(tx *store.Tx) error {
				_, err := source.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(i), Type: "Placed", Data: i})
				return err
			}))
		}
		require.NoError(t, source.Drain(ctx))
	}
	publish(5)

	n, err := node.Open(ctx, node.Options{
		Dir:    t.TempDir(),
		NATS:   broker.NATS{URL: "nats://outlog:" + token + "@" + source.Broker().Listening()},
		Mirror: mirror.Options{Log: source.Log().ID()},
	})
	require.NoError(t, err)
	counting := func(name string, start consumer.Start) target.Options {
		return target.Options{Name: name, Start: start, To: target.Command{"sh", "-c", `echo >> "$0"`, filepath.Join(calls, name)}}
	}
	targets, err := target.Add(ctx, n, counting("now", consumer.Now), counting("at", consumer.At(3)))
	require.NoError(t, err)
	defer targets.Close()
	defer n.Close()
	require.NoError(t, n.Start(ctx))

	publish(1)
	require.NoError(t, n.Drain(ctx))

	for name, want := range map[string]int{"now": 1, "at": 3} {
		lines, err := os.ReadFile(filepath.Join(calls, name))
		require.NoError(t, err)
		require.Len(t, lines, want, name)
	}
}
