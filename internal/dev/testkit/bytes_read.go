package testkit

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// BytesRead returns how much the whole process reads from files while work runs, so the test must not
// be parallel. It skips the test on a system that does not count them.
func BytesRead(t testing.TB, work func()) int {
	total := func() (bytes int) {
		text, err := os.ReadFile("/proc/self/io")
		if err != nil {
			t.Skip(err)
		}
		_, err = fmt.Sscanf(string(text), "rchar: %d", &bytes)
		require.NoError(t, err)
		return bytes
	}

	before := total()
	work()
	return total() - before
}
