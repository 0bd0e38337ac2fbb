package testkit

import (
	"os"
	"os/exec"
	"runtime"
	"testing"

	"outlog/internal/base/platform"
)

// SkipAttr is the attribute that says in the output of `go test -json` why a test skips. .ci/run
// lists every skipped test without it as not tested.
const SkipAttr = "skip"

// The values of SkipAttr.
const (
	SkipNeedsRoot = "needs-root" // .ci/run repeats the test as root
	SkipExpected  = "expected"   // another command runs the test
)

// NeedsPrograms skips the test unless all the programs are installed.
func NeedsPrograms(t testing.TB, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("the test needs the program %s", program)
		}
	}
}

// NeedsRoot skips the test unless root runs it.
func NeedsRoot(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Attr(SkipAttr, SkipNeedsRoot)
		t.Skip("the test needs root")
	}
}

// NeedsOwnLocksVisible skips a test that plays the application in its own process, if outlog cannot
// see that application's locks. That is so on macOS, where outlog then deletes no rows.
func NeedsOwnLocksVisible(t testing.TB) {
	t.Helper()
	if !platform.Linux && runtime.GOOS != "windows" {
		t.Skip("this system does not show a process its own file locks")
	}
}

// RunsElsewhere skips a test that is not meant for this run. how says what runs it.
func RunsElsewhere(t testing.TB, how string) {
	t.Helper()
	t.Attr(SkipAttr, SkipExpected)
	t.Skip(how)
}
