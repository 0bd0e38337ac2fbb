package examples

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run"
	"outlog/node"
)

// TestCaptureOfDjangoAdmin captures the users of an unchanged Django project, before and after
// Django's own migrations rebuild their table. OUTLOG_TEST_PYTHON names a Python that has Django.
func TestCaptureOfDjangoAdmin(t *testing.T) {
	python := os.Getenv("OUTLOG_TEST_PYTHON")
	if python == "" {
		testkit.RunsElsewhere(t, "OUTLOG_TEST_PYTHON is not set; `.ci/full orms` runs this test")
	}
	outlog, err := buildOutlog()
	require.NoError(t, err)

	const password = "a-long-test-phrase"
	f := &exampleFixture{t: t, dir: t.TempDir(), env: append(os.Environ(), "DJANGO_SUPERUSER_PASSWORD="+password)}
	f.run(python, "-m", "django", "startproject", "intranet", ".")
	f.run(python, "manage.py", "migrate")
	f.run(python, "manage.py", "migrate", "auth", "0005") // the first step at which today's Django can add a user
	f.run(python, "manage.py", "createsuperuser", "--noinput", "--username", "root", "--email", "root@example.com")
	control := newFixture(t, f.dir) // the same project, which outlog never sees
	database := filepath.Join(f.dir, "db.sqlite3")

	webhooks := make(chan string, 100)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		webhooks <- string(body)
	}))
	t.Cleanup(receiver.Close)
	config := fmt.Sprintf(`database: db.sqlite3
capture:
  auth_user: { columns: [username, email, is_active], as: user }
deliver:
  crm: { webhook: %q, types: "user.*" }
`, receiver.URL)
	require.NoError(t, os.WriteFile(filepath.Join(f.dir, run.FileName), []byte(config), 0o600))

	output := f.start(outlog, "run", "--http", "127.0.0.1:0")
	require.True(t, output.Scan())
	var ready struct{ HTTP, Dir string }
	require.NoError(t, json.Unmarshal(output.Bytes(), &ready))
	dataDir := filepath.Join(f.dir, ready.Dir)

	// requireNextWebhook requires the next webhook to be a certain event.
	requireNextWebhook := func(kind string, id int, before, after, changed string) {
		t.Helper()
		body := testkit.Receive(t, webhooks)
		require.NotContains(t, body, hashPrefix)
		var e struct {
			Type        string
			AggregateID string `json:"aggregate_id"`
			Payload     json.RawMessage
		}
		require.NoError(t, json.Unmarshal([]byte(body), &e))
		require.Equal(t, kind, e.Type, body)
		require.Equal(t, fmt.Sprint(id), e.AggregateID, body)
		require.JSONEq(t, fmt.Sprintf(`{"key":{"id":%d},"before":%s,"after":%s,"changed":%s}`, id, before, after,
			changed), string(e.Payload))
	}
	const (
		added  = `{"id":2,"username":"first","email":"","is_active":1}`
		edited = `{"id":2,"username":"first","email":"first@example.com","is_active":0}`
		second = `{"id":3,"username":"second","email":"","is_active":1}`
	)
	admin := startAdmin(f, python)
	addUser := func(name string) {
		admin.submit("auth/user/add/", "username", name, "usable_password", "true", "password1", password, "password2",
			password)
	}

	// A login and a new password change only columns that are not listed.
	admin.submit("login/", "username", "root", "password", password)
	const selectLoggedIn = `SELECT username FROM auth_user WHERE last_login IS NOT NULL`
	require.Equal(t, []string{"root"}, selectColumn(t, database, selectLoggedIn))
	addUser("first")
	requireNextWebhook("user.created", 2, "null", added, `[]`)
	admin.submit("auth/user/2/password/", "usable_password", "true", "password1", password+"-2", "password2",
		password+"-2")
	admin.submit("auth/user/2/change/", "username", "first", "email", "first@example.com", "date_joined_0",
		"2020-01-01", "date_joined_1", "12:00")
	requireNextWebhook("user.updated", 2, added, edited, `["email","is_active"]`)

	// Capture continues after migrations rebuild the table.
	const definition = `SELECT sql FROM sqlite_schema WHERE name = 'auth_user'`
	oldDefinition := selectColumn(t, database, definition)
	f.run(python, "manage.py", "migrate")
	require.NotEqual(t, oldDefinition, selectColumn(t, database, definition), "the migrations rebuild the table")
	addUser("second")
	requireNextWebhook("user.created", 3, "null", second, `[]`)
	admin.submit("auth/user/3/delete/", "post", "yes")
	requireNextWebhook("user.deleted", 3, second, "null", `[]`)

	// The last event comes from a scan after the login and the migrations, so their events would be in the log by now.
	require.Equal(t, []string{"user.created", "user.updated", "user.created", "user.deleted"},
		selectColumn(t, node.DatabasePath(dataDir), `SELECT type FROM outbox ORDER BY position`))
	require.Eventually(t, func() bool {
		return responds("http://" + ready.HTTP + "/readyz")
	}, testkit.Limit, 50*time.Millisecond)

	// No password hash is in outlog's files.
	require.Equal(t, []string{"first", "root"},
		selectColumn(t, database, `SELECT username FROM auth_user WHERE password GLOB '`+hashPrefix+`*' ORDER BY 1`))
	require.Empty(t, filesWith(t, dataDir, hashPrefix))
	require.NotEmpty(t, filesWith(t, dataDir, "root@example.com"), "the search finds what the copy contains")

	// Capture has changed nothing in the schema.
	control.run(python, "manage.py", "migrate")
	for _, query := range []string{
		`SELECT concat_ws(' ', type, name, sql) FROM sqlite_schema ORDER BY 1`,
		`PRAGMA schema_version`,
		`PRAGMA journal_mode`,
	} {
		require.Equal(t, selectColumn(t, filepath.Join(control.dir, "db.sqlite3"), query),
			selectColumn(t, database, query), query)
	}
}

// hashPrefix begins every password hash of a new Django project.
const hashPrefix = "pbkdf2_sha256$"

// djangoAdmin is a browser's session with Django's admin.
type djangoAdmin struct {
	t      *testing.T
	url    string
	client *http.Client
}

// startAdmin starts Django's server, and returns when it responds.
func startAdmin(f *exampleFixture, python string) djangoAdmin {
	address := testkit.FreeAddress(f.t)
	f.start(python, "manage.py", "runserver", "--noreload", address)
	jar, err := cookiejar.New(nil)
	require.NoError(f.t, err)
	client := &http.Client{Jar: jar, Timeout: testkit.Limit, CheckRedirect: func(*http.Request, []*http.Request) error {
		return http.ErrUseLastResponse
	}}
	a := djangoAdmin{t: f.t, url: "http://" + address + "/admin/", client: client}
	require.Eventually(f.t, func() bool { return responds(a.url) }, testkit.Limit, 50*time.Millisecond)
	return a
}

// submit opens a form and posts it. fields alternates between names and values.
func (a djangoAdmin) submit(path string, fields ...string) {
	a.t.Helper()
	page, err := a.client.Get(a.url + path)
	require.NoError(a.t, err)
	require.NoError(a.t, page.Body.Close())
	require.Equal(a.t, http.StatusOK, page.StatusCode, path) // without a login, it is a redirect

	form := url.Values{}
	for _, cookie := range page.Cookies() {
		if cookie.Name == "csrftoken" {
			form.Set("csrfmiddlewaretoken", cookie.Value)
		}
	}
	for field := range slices.Chunk(fields, 2) {
		form.Set(field[0], field[1])
	}

	response, err := a.client.PostForm(a.url+path, form)
	require.NoError(a.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(a.t, err)
	require.Equal(a.t, http.StatusFound, response.StatusCode, "%s was not accepted: %s", path, body)
}

// responds reports whether a GET request ends with status 200.
func responds(address string) bool {
	response, err := http.Get(address)
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

// selectColumn returns the only column of a query's result.
func selectColumn(t *testing.T, database, query string) (values []string) {
	t.Helper()
	db, err := sql.Open("sqlite", "file:"+database+"?mode=ro&_pragma=busy_timeout(60000)")
	require.NoError(t, err)
	defer db.Close()
	rows, err := db.QueryContext(t.Context(), query)
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var value string
		require.NoError(t, rows.Scan(&value))
		values = append(values, value)
	}
	require.NoError(t, rows.Err())
	return values
}

// filesWith returns the files below a directory that contain a text.
func filesWith(t *testing.T, dir, text string) (paths []string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		if strings.Contains(string(content), text) {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}
