package cli

import (
	"fmt"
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
		require.Zero(t, Main(TestExtras, append(args, "--file", file), &out, &errs), errs.String())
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

func TestSendTestOfHeartbeat(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/deleted" {
			fmt.Fprint(w, "OK (not found)")
		}
	}))
	defer srv.Close()
	for _, c := range []struct {
		settings, want string
		status         int
	}{
		{"heartbeat: URL/known", "heartbeat: accepted", 0},
		{"heartbeat: URL/deleted", "the monitor has no check with this URL", 1},
		{"", "no heartbeat is set", 1},
		{"heartbeat: { webhook: 'env:NOT_SET' }", "NOT_SET is not set", 1},
		{"heartbeat: URL/known\nnotify: { webhook: 'env:NOT_SET' }", "heartbeat: accepted", 0},
		{"heartbeat: env:NOT_SET\ndeliver: { heartbeat: { webhook: URL/target } }", "request: POST " + srv.URL + "/target", 0},
	} {
		file := filepath.Join(t.TempDir(), "outlog.yaml")
		require.NoError(t, os.WriteFile(file, []byte("dir: data\n"+strings.ReplaceAll(c.settings, "URL", srv.URL)), 0o600))
		var out strings.Builder
		status := Main(TestExtras, []string{"send-test", "heartbeat", "--file", file}, &out, &out)
		require.Contains(t, out.String(), c.want, c.settings)
		require.Equal(t, c.status, status, c.settings)
		require.NotRegexp(t, "/known|/deleted", out.String())
	}
}
