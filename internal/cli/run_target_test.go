package cli

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/targetfile"
)

// TestCommandsWarnOfAnotherSecret than the one that the service has signed with, until its next start.
func TestCommandsWarnOfAnotherSecret(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer srv.Close()
	dir := t.TempDir()
	file, data := filepath.Join(dir, "outlog.yaml"), filepath.Join(dir, "data")
	require.NoError(t, os.WriteFile(file, []byte("dir: data\ndeliver: { crm: { webhook: "+srv.URL+" } }\n"), 0o600))
	stderr := func(args ...string) string {
		var out, errs strings.Builder
		require.Zero(t, Main(append(args, "--file", file), &out, &errs), errs.String())
		require.NotContains(t, errs.String(), "whsec_")
		return errs.String()
	}
	require.Empty(t, stderr("secret", "crm"))
	stderr("run", "--once")
	require.Empty(t, stderr("send-test", "crm"))
	require.NoError(t, os.Remove(targetfile.Path(data, targetfile.Secret, "crm")))
	for _, command := range []string{"secret", "send-test", "secret"} {
		require.Contains(t, stderr(command, "crm"), "no longer has the signing secret", command)
	}
	require.Contains(t, stderr("run", "--once"), "signing secret was replaced")
	require.Empty(t, stderr("secret", "crm"))
}
