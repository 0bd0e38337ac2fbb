package replicas

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
)

func incompressible(size int) string {
	data := make([]byte, size*3/4)
	_, _ = rand.Read(data)
	return base64.StdEncoding.EncodeToString(data)
}

// fillBudget places orders until the node refuses them, at a pace that the replica can follow.
func fillBudget(t *testing.T, n *node.Node) {
	for i := 0; ; i++ {
		_, err := placeOrder(t.Context(), n, rand.Text(), incompressible(20_000))
		if errors.Is(err, node.ErrDiskBudget) {
			return
		}
		require.NoError(t, err)
		if i%50 == 0 {
			eventually(t, "the replica has the orders", func() bool { return n.WaitReplicated(t.Context()) == nil })
		}
	}
}

func (m *machine) walSize(t *testing.T) int64 {
	wal, err := os.Stat(m.path(logFile) + "-wal")
	require.NoError(t, err)
	return wal.Size()
}

// The WAL cannot be reused until the replica has copied it. If pruning outruns that, the WAL takes the space that
// pruning should free.
func TestPruningFreesSpace(t *testing.T) {
	for name, diskSize := range map[string]string{"MaxDisk is used up": "", "the disk is nearly full": "size=200m"} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, newBucket(t))
			dir := filepath.Dir(m.path(logFile))
			require.NoError(t, os.Mkdir(dir, 0o700))
			opts := node.Options{MaxDisk: 64 << 20, Synchronous: "NORMAL"}
			if diskSize != "" {
				testkit.OnlyWhole(t)
				testkit.MountTmpfs(t, dir, diskSize)
				opts.MaxDisk = 1 << 30
			}
			n := m.startProgram(t, opts)
			fillBudget(t, n)
			walLimit := max(m.walSize(t), 16<<20) // The orders alone can exceed that on a busy machine.

			m.mustRun(t, outlogProgram, "prune", "--older-than", "1ms", "--dir", dir)
			require.LessOrEqual(t, m.walSize(t), walLimit)

			eventually(t, "an order is accepted and replicated", func() bool {
				time.Sleep(100 * time.Millisecond)
				return confirmOrder(t.Context(), n, &ledger{}) == nil
			})
		})
	}
}
