package run

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/health"
	"outlog/internal/run/settings"
	"outlog/store"
)

// startHub starts a NATS server and returns its URL.
func startHub(t *testing.T) string {
	t.Helper()
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	require.True(t, s.ReadyForConnections(testkit.Limit))
	return fmt.Sprintf("nats://127.0.0.1:%d", s.Addr().(*net.TCPAddr).Port)
}

func TestCopiedSiteHasItsOwnSymptom(t *testing.T) {
	hq := launch(t, newApp(t).config(fmt.Sprintf("collect: { url: %q }\n", startHub(t))))
	require.NoError(t, hq.node.Store().Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `INSERT INTO fleet_logs (site, name, log_id, host, first_seq, last_seq, began_at, seen_at)
			VALUES ('shop-1', 'original', 'log', 'a', 1, 1, 1, ?1), ('shop-1', 'copy', 'log', 'b', 1, 1, 2, ?1)`, tx.Now().UnixMicro())
		return err
	}))
	reasons := healthtest.Reasons(t, hq.node)
	require.Len(t, reasons, 1)
	require.Equal(t, health.SymptomDuplicateSite, reasons[0].Symptom)
}

// TestSiteAndHeadquarters: a row of a shop's application comes out of a target of
// headquarters.
func TestSiteAndHeadquarters(t *testing.T) {
	hub, target, dir := startHub(t), newReceiver(t), t.TempDir()
	path := filepath.Join(dir, FileName)
	require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, "dir: hq\nhttp: 127.0.0.1:0\ncollect: { url: %q }\ndeliver: { crm: { webhook: %q } }\n", hub, target.url), 0o600))
	c, err := Read(path)
	require.NoError(t, err)
	hq := launch(t, c)

	a := newApp(t)
	a.emit("42", "OrderPlaced", `{"qty":2}`)
	launch(t, a.config(fmt.Sprintf("upstream: { site: shop-1, url: %q }\n", hub)))
	select {
	case e := <-target.got:
		require.Equal(t, "shop-1/42", e.AggregateID)
		require.Equal(t, "shop-1", e.Headers[headquarters.SiteHeader])
	case <-time.After(testkit.Limit):
		t.Fatal("no event at headquarters")
	}
	for path, want := range map[string]string{"/metrics": `outlog_site_events_total{site="shop-1"} 1`, "/status/sites": "<b>shop-1</b>", "/status/": `href="./sites"`} {
		r, err := http.Get(hq.url() + path)
		require.NoError(t, err)
		text, err := io.ReadAll(r.Body)
		require.NoError(t, errors.Join(err, r.Body.Close()))
		require.Contains(t, string(text), want)
	}
}

// TestJoinedSiteUsesNATSCAForTheHub: --nats-ca verifies the hub, and starts no stream.
func TestJoinedSiteUsesNATSCAForTheHub(t *testing.T) {
	ca := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(ca, nil, 0o600))
	token := fleet.Token{Site: "shop", URL: "wss://hq.example", Secret: "secret"}
	c, err := Load(settings.Input{Flags: map[string][]string{"dir": {t.TempDir()}, "join": {token.Reveal()}, "nats-ca": {ca}}})
	require.NoError(t, err)
	require.Equal(t, ca, c.Upstream.CA)
	require.False(t, c.HasStream())
}
