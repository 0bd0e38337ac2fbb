package run

import (
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/base/web"
	"outlog/internal/health"
	"outlog/node"
)

// requestTo sends a route such as "GET /events" to a base URL, and returns the response.
func requestTo(t *testing.T, base, route string) (status int, body string) {
	method, path, _ := strings.Cut(route, " ")
	request, err := http.NewRequestWithContext(t.Context(), method, base+path, nil)
	require.NoError(t, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return response.StatusCode, string(text)
}

func TestGeneratedToken(t *testing.T) {
	t.Parallel()
	const settings = "deliver:\n  reports: { pull: true }\n"

	t.Run("closes everything but the monitors' routes", func(t *testing.T) {
		s := launch(t, newApp(t).config(settings))

		for _, route := range []string{"GET /events", "POST /events", "POST /pull/reports", "GET /status/", "GET /internal/status"} {
			status, body := requestTo(t, "http://"+s.address, route)
			require.Equal(t, http.StatusUnauthorized, status, route)
			require.Contains(t, body, "outlog.db.token")
		}
		for _, route := range []string{"GET /healthz", "GET /readyz", "GET /metrics"} {
			status, _ := requestTo(t, "http://proxy:its-own@"+s.address, route)
			require.Equal(t, http.StatusOK, status, route)
		}
		require.NotContains(t, s.logged.String(), s.access.Token)
	})

	t.Run("survives a restart, until a token is configured", func(t *testing.T) {
		a := newApp(t)
		config := a.config(settings)
		first := launch(t, config)
		first.stop()

		second := launch(t, config)
		second.stop()
		require.Equal(t, first.access.Token, second.access.Token)

		config.Access.Token = "a-token-of-sixteen-characters"
		launch(t, config)
		require.NoFileExists(t, platform.TokenFile(node.DatabasePath(config.Dir)))
	})

	t.Run("logs a browser in by a link", func(t *testing.T) {
		s := launch(t, newApp(t).config(settings))
		jar, err := cookiejar.New(nil)
		require.NoError(t, err)

		response, err := (&http.Client{Jar: jar}).Get(web.LoginLink(s.address, s.access.Token))

		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, http.StatusOK, response.StatusCode)
		require.Empty(t, response.Request.URL.RawQuery, "the token leaves the address bar")
	})

	t.Run("reports a refused post", func(t *testing.T) {
		s := launch(t, newApp(t).config(settings))

		requestTo(t, "http://"+s.address, "POST /events")

		reason := s.awaitSymptom(health.SymptomTokenMissing)
		require.Equal(t, health.Degraded, reason.Level())
		require.Contains(t, reason.Detail, "1 request to /events")
	})

	t.Run("does not report a client that sends its password when asked", func(t *testing.T) {
		s := launch(t, newApp(t).config(settings))

		for _, route := range []string{"POST /events", "POST /pull/reports"} {
			requestTo(t, "http://"+s.address, route)
			require.Len(t, s.refusals.recent(time.Now()), 1)

			requestTo(t, s.url(), route)
			require.Empty(t, s.refusals.recent(time.Now()))
		}
	})
}

func TestRefusalNamesTheTokenFileWithinTheProject(t *testing.T) {
	t.Parallel()
	for dir, want := range map[string]string{
		"var/große daten": "var/gro%C3%9Fe%20daten/outlog.db.token",
		t.TempDir():       "outlog.db.token",
	} {
		s := launch(t, newApp(t).config("dir: '"+dir+"'\n"))

		response, err := http.Get("http://" + s.address + "/events")
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())

		require.Equal(t, want, response.Header.Get("Outlog-Token-File"))
	}
}
