package fault_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/fault"
	"outlog/internal/dev/testkit"
)

// childFlag makes the test binary reach StoreAfterCommit three times under the spec
// that follows it.
const childFlag = "-fail-at"

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == childFlag {
		spec, err := fault.Parse(os.Args[2])
		if err != nil {
			panic(err)
		}
		hook := spec.Hook()
		for i := range 3 {
			fmt.Println(i+1, hook(fault.StoreAfterCommit))
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// child returns what a child process printed and how it ended.
func child(t *testing.T, spec fault.Spec) (string, *os.ProcessState) {
	exe, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.Command(exe, childFlag, spec.String())
	out, err := cmd.Output()
	if _, ok := errors.AsType[*exec.ExitError](err); !ok {
		require.NoError(t, err)
	}
	return string(out), cmd.ProcessState
}

func TestActionsInChild(t *testing.T) {
	at := func(a fault.Action) fault.Spec {
		return fault.Spec{Point: fault.StoreAfterCommit, Hit: 2, Action: a}
	}
	out, state := child(t, at(fault.ActionError))
	require.Equal(t, "1 <nil>\n2 store.after-commit: injected failure\n3 <nil>\n", out)
	require.Zero(t, state.ExitCode())

	out, state = child(t, at(fault.ActionExit))
	require.Equal(t, "1 <nil>\n", out)
	require.Equal(t, fault.ExitStatus, state.ExitCode())

	out, state = child(t, at(fault.ActionKill))
	require.Equal(t, "1 <nil>\n", out)
	if runtime.GOOS != "windows" {
		require.Equal(t, "signal: killed", state.String())
	}
}

func TestEveryTime(t *testing.T) {
	boom := errors.New("boom")
	hook := fault.At(fault.RelayAfterPublish, 0, fault.Fail(boom))
	require.Equal(t, boom, hook(fault.RelayAfterPublish))
	require.Equal(t, boom, hook(fault.RelayAfterPublish))
	require.NoError(t, hook(fault.StoreAfterCommit))
}

func TestAllStopsAtTheFirstError(t *testing.T) {
	var calls int
	count := func(string) error { calls++; return nil }
	hook := fault.All(count, fault.At(fault.StoreBeforeCommit, 1, fault.Fail(fault.ErrInjected)), count)
	require.ErrorIs(t, hook(fault.StoreBeforeCommit), fault.ErrInjected)
	require.Equal(t, 1, calls)
	require.NoError(t, hook(fault.StoreBeforeCommit))
	require.Equal(t, 3, calls)
}

func TestGate(t *testing.T) {
	gate := fault.NewGate()
	hook := fault.At(fault.ConsumerAfterHandler, 2, gate.Wait)
	require.NoError(t, hook(fault.ConsumerAfterHandler))
	passed := make(chan error)
	go func() { passed <- hook(fault.ConsumerAfterHandler) }()
	testkit.Receive(t, gate.Reached())
	select {
	case <-passed:
		t.Fatal("went through a closed gate")
	default:
	}
	gate.Open()
	gate.Open()
	require.NoError(t, testkit.Receive(t, passed))
	require.NoError(t, gate.Wait())
}

func TestParseRefuses(t *testing.T) {
	for _, text := range []string{"", "store.after-commit", "store.after-commit:1", "store.after-comit:1:kill",
		"store.after-commit:x:kill", "store.after-commit:-1:kill", "store.after-commit:1:die"} {
		_, err := fault.Parse(text)
		require.Error(t, err, text)
	}
	for _, point := range fault.Points {
		for _, action := range fault.Actions {
			want := fault.Spec{Point: point, Hit: 3, Action: action}
			got, err := fault.Parse(want.String())
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
}
