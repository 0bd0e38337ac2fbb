package endings

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
)

func TestLedger(t *testing.T) {
	firstSeed := testkit.Seed(t)
	for seed := firstSeed; seed < firstSeed+testkit.Sized[uint64](2, 8); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { liveThrough(t, newBilling(t, seed), true /* restores */) })
		})
	}
}

func TestLedgerWithHeldDeliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBilling(t, testkit.Seed(t))
		copier := &testkit.FakeCopier{}
		copier.OnUpload(func(context.Context, string) error {
			time.Sleep(time.Duration(b.roll(60)) * time.Millisecond)
			if b.oneIn(10) {
				return errors.New("the bucket is unreachable")
			}
			return nil
		})
		b.opts.Replica = node.Replica{URL: "file:///mnt/disk/billing"}
		b.opts.Engine.Copier = copier

		liveThrough(t, b, false /* restores */)

		require.Positive(t, copier.Uploads())
	})
}

func newBilling(t *testing.T, seed uint64) *billing {
	b := &billing{hasApplyRoute: seed%2 == 0, faults: rand.New(rand.NewPCG(seed, 0))}
	b.opts = node.Options{Dir: t.TempDir(), Synchronous: "NORMAL"}

	var err error
	b.opts.Engine.Template, err = dbtemplate.CreateIfMissing(t.Context(), node.DatabasePath(b.opts.Dir))
	require.NoError(t, err)
	return b
}

// liveThrough runs a random history, in which an operator acts while the handlers are busy.
func liveThrough(t *testing.T, b *billing, restores bool) {
	start := func() {
		require.NoError(t, b.open(t.Context()))
		b.requireConsistent(t)
		require.NoError(t, b.Start(t.Context()))
	}
	start()
	defer func() { require.NoError(t, b.Close()) }()

	for range testkit.Sized(40, 80) {
		require.NoError(t, b.appendRandomEvents(t.Context(), 1+b.roll(6)))
		time.Sleep(time.Duration(b.roll(150)) * time.Millisecond)

		switch b.roll(12) {
		case 0, 1, 2, 3, 4:
			_, err := manage.RetryAll(t.Context(), b.Node, "payments")
			require.NoError(t, err)
		case 5:
			cursor := b.positions(t, `SELECT position FROM outlog_consumers`)[0]
			request := consumer.ResetRequest{To: fmt.Sprint(max(0, cursor-1-int64(b.roll(20)))), Force: true}
			require.NoError(t, manage.Reset(t.Context(), b.Node, "payments", request))
		case 6:
			require.NoError(t, b.Close())
			start()
		case 7, 8:
			b.requireConsistent(t)
			if restores {
				backupDir := t.TempDir()
				require.NoError(t, b.Store().Backup(t.Context(), node.DatabasePath(backupDir)))
				require.NoError(t, b.Close())
				b.opts.Dir = backupDir
				start()
			}
		}
	}

	b.requireAllPaid(t)
}
