package damage

import (
	"database/sql/driver"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChangedTypeIsAChange(t *testing.T) {
	values := []driver.Value{int64(1), "id", "order", "7", int64(1), int64(0), "Placed", int64(1), "application/json", []byte("{}"), "{}", int64(5), nil}
	values[checksumIndex] = Checksum(values)
	require.True(t, IsIntact(values))
	for i := range values {
		changed := slices.Clone(values)
		switch value := values[i].(type) {
		case string:
			changed[i] = []byte(value)
		case []byte:
			changed[i] = string(value)
		default:
			continue
		}
		require.False(t, IsIntact(changed), "column %d", i)
	}
}
