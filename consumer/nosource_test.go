package consumer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestNoSource: a consumer without a stream is woken by the log itself, and not
// only by its poll once a minute.
func TestNoSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		first := f.appendPlaced("1")
		opts := recordingOptions("a")
		opts.Poll = time.Minute
		c, _ := f.run(nil, opts)
		require.NoError(t, f.waitApplied(c, first))

		require.NoError(t, f.waitApplied(c, f.appendPlaced("1", "2")))
		require.Equal(t, "11 12 21", f.effects("a"))
	})
}
