package manage_test

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
	"outlog/store"
)

// fillDisk uses up the space of dir's file system, and returns a function that frees it.
func fillDisk(t *testing.T, dir string) (free func()) {
	filler, err := os.Create(filepath.Join(dir, "filler"))
	require.NoError(t, err)
	for err == nil {
		_, err = filler.Write(make([]byte, 4096))
	}
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.NoError(t, filler.Close())
	return func() { require.NoError(t, os.Remove(filler.Name())) }
}

// The test is not parallel, because SQLite may put the temporary files of other nodes on its disk.
func TestFullDisk(t *testing.T) {
	testkit.OnlyInCI(t)
	testkit.NeedsRoot(t)
	ctx := testkit.Limited(t)
	disk := t.TempDir()
	testkit.MountTmpfs(t, disk, "size=16m")

	n, err := node.Open(ctx, node.Options{Dir: filepath.Join(disk, "data"), NoBroker: true, Logger: new(testkit.Lines).Logger()})
	require.NoError(t, err)
	defer n.Close()
	var mail mailer
	require.NoError(t, n.Handle(mail.consumer()))
	messages := make(chan manage.Message, 100)
	require.NoError(t, manage.Notify(n, manage.NotifyOptions{Send: func(_ context.Context, m manage.Message) error {
		messages <- m
		return nil
	}}))
	require.NoError(t, n.Start(ctx))
	write := func() error {
		return n.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS notes (text); INSERT INTO notes VALUES ('x')`)
			return err
		})
	}
	require.NoError(t, n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, placed.Event("1", 1))
		return err
	}))
	dead := awaitFailure(t, n, isDead)

	free := fillDisk(t, disk)
	for write() == nil { // It uses up the space that the files have.
	}

	requireLibraryError(t, manage.Retry(ctx, n, "mail", dead.Event.EventID), store.ErrUnavailable)
	requireLibraryError(t, manage.Discard(ctx, n, "mail", dead.Event.EventID, "a reason"), store.ErrUnavailable)
	requireLibraryError(t, manage.Pause(ctx, n, "mail", ""), store.ErrUnavailable)
	requireLibraryError(t, manage.Reset(ctx, n, "mail", consumer.ResetRequest{To: "now"}), store.ErrUnavailable)
	require.Equal(t, []manage.Failure{dead}, listFailures(t, n, manage.Filter{}))
	require.True(t, testkit.Receive(t, messages).Alarm, "an alarm needs no disk")

	free()
	mail.isFixed.Store(true)
	require.NoError(t, manage.Retry(ctx, n, "mail", dead.Event.EventID))
	require.NoError(t, n.Drain(ctx))
	require.Empty(t, listFailures(t, n, manage.Filter{}))
}
