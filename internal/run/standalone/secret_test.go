package standalone

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/datadir"
	"outlog/internal/deliver/targetfile"
)

// After a recovery from a replica, only the log has the secret.
func TestSecretComesFromTheLog(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "outlog.yaml")
	require.NoError(t, os.WriteFile(file, []byte("dir: data\ndeliver: { crm: { webhook: 'http://127.0.0.1:9/' } }\n"), 0o600))
	stdout := func(args ...string) string {
		var out, errs strings.Builder
		require.Zero(t, Main(append(args, "--file", file), &out, &errs), errs.String())
		require.NotContains(t, errs.String(), "whsec_")
		return out.String()
	}
	beforeTheFirstStart := stdout("secret", "crm")
	stdout("run", "--once")

	require.NoError(t, os.Remove(targetfile.Path(filepath.Join(dir, "data"), datadir.Secret, "crm")))

	require.Equal(t, beforeTheFirstStart, stdout("secret", "crm"))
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
		status := Main([]string{"send-test", "heartbeat", "--file", file}, &out, &out)
		require.Contains(t, out.String(), c.want, c.settings)
		require.Equal(t, c.status, status, c.settings)
		require.NotRegexp(t, "/known|/deleted", out.String())
	}
}
