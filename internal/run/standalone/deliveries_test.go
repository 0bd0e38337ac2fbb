package standalone

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTwoErrorPagesAreTwoGroups(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var e struct{ Payload string }
		_ = json.NewDecoder(r.Body).Decode(&e)
		w.WriteHeader(http.StatusInternalServerError)
		fmt.Fprintf(w, "<!DOCTYPE html>\n<title>%s</title>", e.Payload)
	}))
	defer srv.Close()
	dir := t.TempDir()
	file := filepath.Join(dir, "outlog.yaml")
	require.NoError(t, os.WriteFile(file, []byte("database: app.db\ndeliver: { crm: { webhook: "+srv.URL+", attempts: 1 } }\n"), 0o600))
	app, err := sql.Open("sqlite", filepath.Join(dir, "app.db"))
	require.NoError(t, err)
	_, err = app.Exec(`CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT DEFAULT (hex(randomblob(16))), aggregate_type TEXT, aggregate_id TEXT, type TEXT, payload TEXT);
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES
		('order', '1', 'Placed', '"KeyError at /orders/1"'), ('order', '2', 'Placed', '"ZeroDivisionError"'), ('order', '3', 'Placed', '"KeyError at /orders/3"')`)
	require.NoError(t, err)
	require.NoError(t, app.Close())
	outlog := func(args ...string) string {
		var out strings.Builder
		Main(append(args, "--file", file), &out, &out)
		return out.String()
	}
	ran := outlog("run", "--once")

	groups := outlog("deliveries", "--group")
	require.Regexp(t, `crm +1 .*Server Error: ZeroDivisionError\n`, groups, ran)
	keyErrors := regexp.MustCompile(`(\w{12}) +crm +2 .*Server Error: KeyError at /orders/\*\n`).FindStringSubmatch(groups)
	require.NotNil(t, keyErrors, groups)
	require.Contains(t, outlog("deliveries"), "Server Error: KeyError at /orders/3\n")
	require.Contains(t, outlog("explain", "order/3"), "<!DOCTYPE html>")

	discarded := outlog("discard", "--fingerprint", keyErrors[1], "--reason", "test")
	left := outlog("deliveries")
	require.NotContains(t, left, "KeyError", discarded)
	require.Contains(t, left, "ZeroDivisionError")
}
