package node_test

import (
	"bytes"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
	"outlog/store"
)

func TestBeginningNeedsThePrunedEventsOfItsApplyRoutes(t *testing.T) {
	projection := func(name string, start consumer.Start, eventType string) consumer.Options {
		o := recorder(name, eventType)
		o.Start = start
		o.Clear = func(ctx context.Context, tx *store.Tx, _ int64) error {
			_, err := tx.ExecContext(ctx, `DELETE FROM effects WHERE consumer = ?`, name)
			return err
		}
		return o
	}
	toBeginning := consumer.ResetRequest{To: "beginning"}

	synctest.Test(t, func(t *testing.T) {
		n, _ := start(t, node.Options{NoBroker: true, Retention: 5 * time.Minute},
			projection("sales", consumer.Beginning, "Placed"), projection("feed", consumer.Oldest, "Placed"))
		appendOne(t, n, "1", "Placed", 1)
		time.Sleep(8 * time.Minute)
		require.ErrorIs(t, manage.Reset(t.Context(), n, "sales", toBeginning), consumer.ErrPruned, "all is pruned")
		appendOne(t, n, "1", "Placed", 2)

		err := n.Handle(projection("late", consumer.Beginning, "Placed"))
		require.ErrorIs(t, err, consumer.ErrPruned)
		require.ErrorContains(t, err, "consumer.Oldest")
		require.NoError(t, n.Handle(projection("late", consumer.Oldest, "Placed")))
		require.NoError(t, n.Handle(projection("parcels", consumer.Beginning, "Shipped")), "that type was never pruned")
		require.NoError(t, n.Drain(t.Context()))
		require.Equal(t, []string{"1/2"}, effects(t, n, "late"))

		require.ErrorIs(t, manage.Reset(t.Context(), n, "sales", toBeginning), consumer.ErrPruned)
		require.Equal(t, []string{"1/1", "1/2"}, effects(t, n, "sales"))
		require.NoError(t, manage.Reset(t.Context(), n, "feed", toBeginning))
	})
}

// streamFilesHave reports whether any file of the embedded stream contains a text.
func streamFilesHave(t *testing.T, dir, text string) (has bool) {
	require.NoError(t, filepath.WalkDir(filepath.Join(dir, "jetstream"), func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return nil
		}
		content, err := os.ReadFile(path)
		has = has || bytes.Contains(content, []byte(text))
		return err
	}))
	return has
}

func TestPrunedEventsLeaveOnlyAPrivateStream(t *testing.T) {
	testkit.OnlyInCI(t)
	for name, nats := range map[string]broker.NATS{"private": {}, "named": {Name: "shop"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				n, stop := start(t, node.Options{Dir: dir, NATS: nats, Retention: 2 * time.Minute}, recorder("mail", "Placed"))
				appendOne(t, n, "ada-lovelace", "Placed", 1)
				time.Sleep(15 * time.Minute)

				appendOne(t, n, "2", "Placed", 1)
				require.NoError(t, n.Drain(t.Context()))
				require.Len(t, effects(t, n, "mail"), 2)
				stop()

				require.Equal(t, nats.Name != "", streamFilesHave(t, dir, "ada-lovelace"))
			})
		})
	}
}

func TestEmptiedStreamIsRebuiltForItsFirstReaders(t *testing.T) {
	testkit.OnlyInCI(t)
	dir := t.TempDir()
	var now time.Time
	synctest.Test(t, func(t *testing.T) {
		n, stop := start(t, node.Options{Dir: dir, Retention: 8 * time.Minute}, recorder("mail", "Placed"))
		appendOne(t, n, "pruned", "Placed", 1)
		time.Sleep(7 * time.Minute)
		appendOne(t, n, "ada-lovelace", "Placed", 1)
		time.Sleep(5 * time.Minute)
		stop()
		now = time.Now()
	})
	require.False(t, streamFilesHave(t, dir, "ada-lovelace"))

	listener := broker.NATS{Listen: "127.0.0.1:0", Token: "token-of-this-test"}
	n, stop := start(t, node.Options{Dir: dir, NATS: listener, Now: func() time.Time { return now }}, recorder("mail", "Placed"))
	require.NoError(t, n.Drain(t.Context()))
	stop()

	require.True(t, streamFilesHave(t, dir, "ada-lovelace"))
}
