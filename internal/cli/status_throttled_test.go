package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/health"
)

func TestThrottledRateShowsALaterOutage(t *testing.T) {
	var document statusDocument
	document.Consumers = []health.Consumer{{Name: "jobs", ThrottledRate: 2, ProbeFailure: "the worker's service is down\nrefused"}}

	var out strings.Builder
	require.NoError(t, document.printThrottledRates(&out))

	require.Contains(t, out.String(), "by its receiver's rate limit; last failure: the worker's service is down\n")
}
