package process

import (
	"bytes"
	"os"
	"sync"
	"testing"

	"outlog/internal/base/platform"

	"github.com/stretchr/testify/require"
)

func TestReleaseMemoryEmptiesPools(t *testing.T) {
	var pool sync.Pool
	pool.Put(bytes.NewBuffer(bytes.Repeat([]byte{1}, 64<<20)))
	before, _ := platform.FootprintOf(os.Getpid())
	releaseMemory()
	after, _ := platform.FootprintOf(os.Getpid())
	require.Greater(t, before.Own-after.Own, int64(48<<20))
}
