package platform

import (
	"runtime/debug"
	"runtime/metrics"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGarbageIsLimitedUnlessGOGCIsSet(t *testing.T) {
	before := debug.SetGCPercent(300)
	defer debug.SetGCPercent(before)
	percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}

	t.Setenv("GOGC", "300")
	CollectEarly()
	metrics.Read(percent)
	require.Equal(t, uint64(300), percent[0].Value.Uint64())

	t.Setenv("GOGC", "")
	CollectEarly()
	metrics.Read(percent)
	require.Equal(t, uint64(40), percent[0].Value.Uint64())
}
