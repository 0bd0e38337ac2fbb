package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestPayloadFileInEachEncoding(t *testing.T) {
	const payload = `{"customer": "Amélie"}` + "\n"

	for name, encode := range testkit.TextEncodings {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "payload")
			require.NoError(t, os.WriteFile(path, encode(payload), 0o600))

			asJSON, err := readPayload(path, "application/json")
			require.NoError(t, err)
			asBytes, err := readPayload(path, "application/octet-stream")
			require.NoError(t, err)

			require.JSONEq(t, payload, string(asJSON))
			require.Equal(t, encode(payload), asBytes)
		})
	}
}
