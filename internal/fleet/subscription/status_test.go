package subscription

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestEmptyReplacementOfAStreamHasAnUnknownLag(t *testing.T) {
	var link Link

	link.update(cursor{Seq: 5}, 0, streamEnd{exists: true, isEmpty: true}, time.Now())

	require.Nil(t, link.Lag)
	require.True(t, link.MayHaveExpired)
}
