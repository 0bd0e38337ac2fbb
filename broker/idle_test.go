package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestIdleServerIsCheckedLessOften: an idle server is checked less often, and again
// within a HealthInterval once something is published.
func TestIdleServerIsCheckedLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, err := New(Options{Dir: t.TempDir(), LogID: "log", HealthInterval: time.Second})
		require.NoError(t, err)
		var looks []time.Duration
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 16500*time.Millisecond)
		defer cancel()
		time.AfterFunc(13500*time.Millisecond, b.recordPublishAck)
		require.NoError(t, b.monitor(ctx, func(context.Context) error {
			looks = append(looks, time.Since(began).Round(time.Millisecond))
			return nil
		}))
		require.Equal(t, []time.Duration{time.Second, 2 * time.Second, 7 * time.Second, 12 * time.Second, 14500 * time.Millisecond, 15500 * time.Millisecond}, looks)
	})
}
