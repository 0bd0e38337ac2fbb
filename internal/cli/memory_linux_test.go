package cli

import (
	"bytes"
	"os"
	"sync"
	"testing"

	"outlog/internal/platform"

	"github.com/stretchr/testify/require"
)

func TestGiveBack(t *testing.T) {
	var pool sync.Pool
	pool.Put(bytes.NewBuffer(bytes.Repeat([]byte{1}, 64<<20)))
	before, _ := platform.FootprintOf(os.Getpid())
	giveBack()
	after, _ := platform.FootprintOf(os.Getpid())
	require.Greater(t, before.Own-after.Own, int64(48<<20))
}

func TestOnlyUnchangedPagesOfTheProgramAreUnmapped(t *testing.T) {
	entry := func(head, anonymous, swap string) string {
		return head + "\nRss: 64 kB\nAnonymous: " + anonymous + " kB\nSwap: " + swap + " kB\nSwapPss: 0 kB\nVmFlags: rd\n"
	}
	smaps := entry("1000-2000 r-xp 0 fe:00 7   /my bin/outlog", "0", "0") +
		entry("2000-3000 r--p 0 fe:00 7   /my bin/outlog", "4", "0") + // relocated
		entry("3000-4000 r--p 0 fe:00 7   /my bin/outlog", "0", "4") +
		entry("4000-5000 rw-p 0 fe:00 7   /my bin/outlog", "0", "0") +
		entry("5000-6000 r-xp 0 fe:00 8   /lib/libc.so.6", "0", "0") +
		entry("6000-7000 r-xp 0 00:00 0", "0", "0") +
		entry("7000-a000 r--p 0 fe:00 7   /my bin/outlog", "0", "0")
	require.Equal(t, []mapping{{0x1000, 0x2000}, {0x7000, 0xa000}}, unchanged(smaps, "/my bin/outlog"))

	own, err := os.ReadFile("/proc/self/smaps")
	require.NoError(t, err)
	program, err := os.Executable()
	require.NoError(t, err)
	require.NotEmpty(t, unchanged(string(own), program), "this kernel's format is understood")
}
