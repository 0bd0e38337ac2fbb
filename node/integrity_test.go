package node_test

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/damage"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestDamageIsCritical: the daily check finds a page that no query reads, and a restart does not hide it.
func TestDamageIsCritical(t *testing.T) {
	for _, text := range testkit.Sample([]string{"payload-100-", "aggregate-100-"}) {
		synctest.Test(t, func(t *testing.T) {
			o := node.Options{Dir: t.TempDir(), NoBroker: true, Synchronous: "NORMAL"}
			open := func() (*node.Node, func()) {
				n, err := node.Open(t.Context(), o)
				require.NoError(t, err)
				go func() { _ = n.Run(t.Context()) }()
				synctest.Wait()
				return n, func() { require.NoError(t, n.Close()) }
			}
			n, stop := open()
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) (err error) {
				for i := 0; i < 300 && err == nil; i++ {
					_, err = n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint("aggregate-", i, "-", strings.Repeat("x", 100)),
						Type: "Placed", Data: fmt.Sprint("payload-", i, "-")})
				}
				return err
			}))
			stop()
			file, err := os.ReadFile(node.DatabasePath(o.Dir))
			require.NoError(t, err)
			for page := 0; page < len(file); page += 4096 {
				if p := file[page : page+4096]; bytes.Contains(p, []byte(text)) && (text[0] == 'p') == bytes.Contains(p, []byte("payload-")) {
					clear(p)
				}
			}
			require.NoError(t, os.WriteFile(node.DatabasePath(o.Dir), file, 0o600))

			n, stop = open()
			time.Sleep(time.Minute)
			require.Empty(t, n.NotReady(t.Context()))
			time.Sleep(time.Hour)
			require.Contains(t, fmt.Sprint(n.NotReady(t.Context())), "database: it is damaged")
			stop()
			n, stop = open()
			time.Sleep(2 * time.Minute)
			require.Contains(t, fmt.Sprint(n.NotReady(t.Context())), "database: it is damaged")
			stop()
		})
	}
}

// TestPassedCheckDismissesSuspectedDamage: it is never called damaged, and the note that stops deletions goes.
func TestPassedCheckDismissesSuspectedDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := node.Options{Dir: t.TempDir(), NoBroker: true, Synchronous: "NORMAL"}
		n, err := node.Open(t.Context(), o)
		require.NoError(t, err)
		defer n.Close()
		require.NoError(t, n.Start(t.Context()))
		for range 3 {
			damage.MarkIfDamaged(n.Store().Path(), damage.Errorf("a read has failed"))
			require.Contains(t, fmt.Sprint(n.NotReady(t.Context())), "database: it may be damaged")
			for range 30 {
				time.Sleep(time.Second)
				require.NotContains(t, fmt.Sprint(n.NotReady(t.Context())), "it is damaged")
			}
			require.Empty(t, n.NotReady(t.Context()))
			require.NoError(t, damage.CheckMayDelete(n.Store().Path()))
		}
	})
}
