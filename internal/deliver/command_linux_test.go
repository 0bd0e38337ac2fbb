package deliver

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/command"
	"outlog/internal/dev/testkit"
)

func shell(t *testing.T, script string, args ...string) *client {
	testkit.NeedsPrograms(t, "/bin/sh", "cat")
	return open(t, Spec{To: &command.Command{Args: append([]string{"/bin/sh", "-c", script}, args...)}, Timeout: time.Minute})
}

func TestCommandExitStatus(t *testing.T) {
	for _, c := range []struct{ script, first, kept string }{
		{script: "exit 0"},
		{script: "cat >/dev/null; echo fine"},
		{script: "echo no such card; echo really >&2; exit 3", first: "exit status 3", kept: "no such card\nreally\n"},
		{script: "exit 75", first: "exit status 75: try later"},
		{script: "kill -9 $$", first: "signal: killed"},
		{script: "head -c 500000 /dev/zero | tr '\\0' x; printf end; exit 1", first: "exit status 1", kept: strings.Repeat("x", 1024) + "\n[…]\n" + strings.Repeat("x", 1021) + "end"},
	} {
		err := shell(t, c.script).sendUnlogged(t.Context(), event).Err()
		if c.first == "" {
			require.NoError(t, err, c.script)
			continue
		}
		require.Error(t, err, c.script)
		first, kept, _ := strings.Cut(err.Error(), "\n")
		require.Equal(t, c.first, first)
		require.Equal(t, c.kept, kept)
	}
}
