package consumer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// TestNoSource: a consumer without a stream is woken by the log itself, and not
// only by its poll once a minute.
func TestNoSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		first := r.append("1")
		o := options("a", failing("a", fine))
		o.Poll = time.Minute
		c, _ := r.run(nil, o)
		require.NoError(t, r.wait(c, first))
		require.NoError(t, r.wait(c, r.append("1", "2")))
		require.Equal(t, "11 12 21", r.effects("a"))
	})
}
