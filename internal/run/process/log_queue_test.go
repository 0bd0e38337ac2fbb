package process

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// TestLogQueue: writing never waits for a pipe that is not read. The lines that fit arrive in order,
// and the others are counted.
func TestLogQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		q := NewLogQueue(w)
		q.OnDrop(func(lines int) { fmt.Fprintln(q, "dropped", lines) })
		const written = 3000
		for i := range written {
			fmt.Fprintln(q, i, strings.Repeat("x", 1000))
			synctest.Wait()
		}
		q.Flush()
		lines, n := bufio.NewScanner(r), 0
		for ; lines.Scan() && strings.HasPrefix(lines.Text(), fmt.Sprint(n, " ")); n++ {
		}
		require.InDelta(t, logQueueBytes/1000, n, 10)
		require.Equal(t, fmt.Sprint("dropped ", written-n), lines.Text())
	})
}
