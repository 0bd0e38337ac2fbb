package testkit

import (
	"testing"

	"outlog/internal/base/platform"
)

// RealTempDir is t.TempDir without symbolic links in its path, which it has on macOS. outlog
// reports resolved paths, and warns of an application's file behind a link.
func RealTempDir(t testing.TB) string { return platform.Resolve(t.TempDir()) }
