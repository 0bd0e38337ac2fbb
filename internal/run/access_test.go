package run

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestTokensOfRoutes: the tokens of pull targets and of POST /events allow nothing else, and a
// reload changes a target's token.
func TestTokensOfRoutes(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	for _, name := range []string{"admin", "post", "mail", "sms"} {
		require.NoError(t, os.WriteFile(filepath.Join(a.dir, name), []byte(name), 0o600))
	}
	const tokens = "token: file:admin\npost_token: file:post\n"
	s := launch(t, a.config(tokens+"deliver: { mail: { pull: true, token: file:mail }, sms: { pull: true, token: file:sms } }\n"))
	admitted := func(route string) (by []string) {
		method, path, _ := strings.Cut(route, " ")
		for _, token := range []string{"admin", "post", "mail", "sms"} {
			r, err := http.NewRequestWithContext(t.Context(), method, "http://"+s.address+path, nil)
			require.NoError(t, err)
			r.Header.Set("Authorization", "Bearer "+token)
			response, err := http.DefaultClient.Do(r)
			require.NoError(t, err)
			_, _ = io.Copy(io.Discard, response.Body)
			require.NoError(t, response.Body.Close())
			if response.StatusCode != http.StatusUnauthorized {
				by = append(by, token)
			}
		}
		return by
	}
	for route, want := range map[string][]string{
		"POST /pull/mail?wait=0s": {"admin", "mail"},
		"POST /pull/%73ms/ack":    {"admin", "sms"},
		"POST /events":            {"admin", "post"},
		"GET /events":             {"admin"},
		"POST /status/act":        {"admin"},
	} {
		require.Equal(t, want, admitted(route), route)
	}
	for _, setting := range []string{"token", "post_token", "deliver.mail.token"} {
		require.Contains(t, s.logged.String(), "setting="+setting)
	}
	require.NoError(t, s.reloadTo(a.config(tokens+"deliver: { mail: { pull: true, token: file:sms } }\n")))
	require.Equal(t, []string{"admin", "sms"}, admitted("POST /pull/mail?wait=0s"))
}
