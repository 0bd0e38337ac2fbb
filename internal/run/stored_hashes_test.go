package run

import (
	"path/filepath"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the hash is that of a Unix path")
	}
	assert.Equal(t, "outlog-waiter-f44b27ef0fcb381f-", filepath.Base(temporaryWaitStatusPrefix("/outlog-test/data")))
}
