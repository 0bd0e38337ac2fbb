package retry

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/testkit"
)

// TestRowIsTwoLines: a repeated failure is logged twice: when it starts and when it ends.
func TestRowIsTwoLines(t *testing.T) {
	var log testkit.Lines
	var o Outage
	for range 2 {
		for _, err := range []error{errors.New("no such directory"), errors.New("no such directory"), nil, nil} {
			o.Tell(t.Context(), log.Logger(), err, "it fails", "it works")
		}
	}
	require.Equal(t, 2, log.With("it fails"))
	require.Equal(t, 2, log.With("it works"))
}
