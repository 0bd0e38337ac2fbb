package consumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
)

// TestWrappingNil: a success stays a success, and a request for a delay stays one.
func TestWrappingNil(t *testing.T) {
	require.NoError(t, consumer.Outage(nil))
	require.NoError(t, consumer.Permanent(nil))

	for _, err := range []error{
		consumer.Later(nil, time.Minute),
		consumer.RetryAfter(time.Minute, nil),
		consumer.Throttled(nil, time.Minute),
	} {
		require.EqualError(t, err, "the handler asked for a delay of 1m0s")
	}
}
