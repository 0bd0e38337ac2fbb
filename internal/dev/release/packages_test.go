package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestArchitectures: packages carry the names by which dpkg and rpm know each processor.
// Both refuse to install any other.
func TestArchitectures(t *testing.T) {
	out := t.TempDir()
	program := filepath.Join(out, "outlog")
	require.NoError(t, os.WriteFile(program, []byte("program"), 0o700))
	for goarch, want := range map[string]struct{ deb, rpm string }{
		"amd64": {"amd64", "x86_64"}, "arm64": {"arm64", "aarch64"}, "arm": {"armhf", "armv6hl"}, "386": {"i386", "i386"},
	} {
		b := &binary{root: "../../..", path: program, goos: "linux", goarch: goarch, version: "1.2.3"}
		require.NoError(t, b.writePackages(out, nil))
		require.FileExists(t, filepath.Join(out, "outlog_1.2.3_"+want.deb+".deb"))
		require.FileExists(t, filepath.Join(out, "outlog-1.2.3-1."+want.rpm+".rpm"))
	}
}
