package appfile

import (
	"testing"
	"testing/fstest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	files := fstest.MapFS{"app.db-wal": {Data: []byte("frames"), ModTime: time.Unix(1_700_000_000, 0)}}
	info, err := files.Stat("app.db-wal")
	require.NoError(t, err)

	assert.Equal(t, ".app.db-wal.87c9fec31d69d46e", quarantinePathFor("app.db", "file id", info))
}
