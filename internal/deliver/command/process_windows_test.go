package command

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
)

func TestCmdGetsItsQuotes(t *testing.T) {
	for _, args := range [][]string{
		{"cmd", "/c", `echo hi> "out x.txt"`},
		{"CMD.EXE", "/d", "/C", `"a b.cmd" "unused argument"`},
		{"cmd", "/c", "a b.cmd"},
	} {
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "a b.cmd"), []byte("echo hi> \"out x.txt\"\r\n"), 0o600))
		sender, err := (&Command{Args: args, Dir: dir}).Open(kind.Env{})
		require.NoError(t, err)
		require.NoError(t, sender.Send(t.Context(), kind.Event{}).Err(), args)
		require.FileExists(t, filepath.Join(dir, "out x.txt"), args)
	}
}

func TestProgramWithoutItsDrive(t *testing.T) {
	want := filepath.Join(t.TempDir(), "tool.cmd")
	require.NoError(t, os.WriteFile(want, nil, 0o600))
	got, err := (&Command{Args: []string{want[len(filepath.VolumeName(want)):]}, Dir: t.TempDir()}).findProgram()
	require.NoError(t, err)
	require.Equal(t, want, got)
}
