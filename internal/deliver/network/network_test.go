package network

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// concatWithByteOrderMarks joins files into a new one, with a byte order mark before each.
func concatWithByteOrderMarks(t *testing.T, paths ...string) string {
	var bundle []byte
	for _, path := range paths {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		bundle = slices.Concat(bundle, []byte("\uFEFF"), text)
	}

	path := filepath.Join(t.TempDir(), "bundle.pem")
	require.NoError(t, os.WriteFile(path, bundle, 0o600))
	return path
}

func TestPEMFilesWithByteOrderMarksAreRead(t *testing.T) {
	cert, key := testkit.SelfSigned(t, "client")
	want, err := (&Network{CA: cert, Cert: cert, Key: key}).TLSConfig()
	require.NoError(t, err)

	marked := Network{CA: concatWithByteOrderMarks(t, cert), Cert: concatWithByteOrderMarks(t, cert, key)}
	got, err := marked.TLSConfig()

	require.NoError(t, err)
	require.True(t, want.RootCAs.Equal(got.RootCAs))
	require.Equal(t, want.Certificates[0].Certificate, got.Certificates[0].Certificate)
}
