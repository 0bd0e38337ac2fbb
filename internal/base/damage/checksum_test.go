package damage

import (
	"database/sql/driver"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChangedTypeIsAChange(t *testing.T) {
	v := []driver.Value{int64(1), "id", "order", "7", int64(1), int64(0), "Placed", int64(1), "application/json", []byte("{}"), "{}", int64(5), nil}
	v[checksum] = Checksum(v)
	require.True(t, IsIntact(v))
	for i := range v {
		changed := slices.Clone(v)
		switch value := v[i].(type) {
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
