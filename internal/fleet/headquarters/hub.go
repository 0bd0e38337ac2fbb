package headquarters

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"outlog/internal/fleet"
	"outlog/internal/fleet/uplink"
	"outlog/store"
)

// HubAddress is where headquarters' own hub listens.
type HubAddress struct {
	Host  string // If it is empty, the hub listens on every interface.
	Port  int    // If it is 0, the hub picks a free port.
	Plain bool   // The hub has no TLS, because a reverse proxy terminates it.
}

var errInvalidHubAddress = errors.New("not an address to listen on; " +
	"write :8443 or host:port, or ws://127.0.0.1:8080 behind a proxy that ends TLS")

// ParseHub parses a listen address: [wss://]host:port for TLS, or ws://host:port for plaintext.
func ParseHub(text string) (a HubAddress, err error) {
	text = strings.TrimPrefix(text, "wss://")
	address, plain := strings.CutPrefix(text, "ws://")
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return a, errInvalidHubAddress
	}
	if strings.ContainsAny(host, "/@ ") {
		return a, errInvalidHubAddress
	}

	portNumber, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return a, errInvalidHubAddress
	}
	return HubAddress{Host: host, Port: int(portNumber), Plain: plain}, nil
}

// StartHub starts a hub for sites with tokens, and returns the address on which it listens.
// Call it before Run, and call Close when Run has returned.
func (h *Headquarters) StartHub(ctx context.Context, listen HubAddress) (address string, err error) {
	opts := uplink.HubOptions{
		Host:    listen.Host,
		Port:    listen.Port,
		Subject: fleet.Subject,
		Hash:    h.tokenHash,
		Login:   h.onLogin,
		Logger:  h.opts.Logger,
	}

	// Read or create the TLS key. Record whether the hub uses TLS, because new tokens pin the key only
	// if it does. Also record the hub's first start (opened_at), which begins lockoutWarningPeriod.
	err = h.db.Update(ctx, func(tx *store.Tx) error {
		stored, err := readOrCreateHub(ctx, tx)
		if err != nil {
			return err
		}
		if !listen.Plain {
			opts.Key = stored.key
		}

		_, err = tx.ExecContext(ctx, `UPDATE fleet_hub SET plain = ?1 WHERE plain <> ?1`, listen.Plain)
		if err != nil {
			return err
		}
		_, err = tx.ExecContext(ctx, `UPDATE fleet_state SET opened_at = ? WHERE opened_at IS NULL`, tx.Now().UnixMicro())
		return err
	})
	if err != nil {
		return "", err
	}

	if h.hub, err = uplink.StartHub(opts); err != nil {
		return "", err
	}
	h.links = append(h.links, &link{name: "the hub", conn: h.hub.Line(), subjects: allSites})
	h.opts.Logger.Info("the hub listens for sites", "address", h.hub.Address(), "tls", !listen.Plain)

	ip, _ := netip.ParseAddr(listen.Host)
	isLoopback := ip.IsLoopback() || listen.Host == "localhost"
	if listen.Plain && !isLoopback {
		h.opts.Logger.Warn(
			"the hub has no TLS and is reachable from the network; let only the reverse proxy connect to it",
			"address", h.hub.Address())
	}
	return h.hub.Address(), nil
}

// Close stops the hub, if there is one.
func (h *Headquarters) Close() {
	if h.hub != nil {
		h.hub.Close()
	}
}

// tokenHash returns the hash of a site's secret for the hub, or nil if the site has no valid token.
// It reads the database each time, so that a change by another process takes effect at once.
func (h *Headquarters) tokenHash(ctx context.Context, site string) (hash []byte, err error) {
	row := h.reader.QueryRowContext(ctx, `SELECT hash FROM fleet_tokens WHERE site = ?`, site)
	_, err = store.Found(row, &hash)
	return hash, err
}

// disconnectRevokedSites closes the connections whose tokens were revoked or replaced after
// afterRevision. Each change of a token gets a higher revision. The caller passes the result to the
// next call.
func (h *Headquarters) disconnectRevokedSites(ctx context.Context, afterRevision int64) (latestRevision int64) {
	if h.hub == nil {
		return afterRevision
	}

	type tokenChange struct {
		site     string
		revision int64
	}
	scan := func(rows *sql.Rows, c *tokenChange) error { return rows.Scan(&c.site, &c.revision) }
	changes, err := store.All(ctx, h.reader, scan,
		`SELECT site, revision FROM fleet_tokens WHERE revision > ? ORDER BY revision`, afterRevision)
	if err != nil {
		return afterRevision // The next call tries again.
	}

	latestRevision = afterRevision
	for _, change := range changes {
		// Expel closes only connections with an invalid token. If Expel cannot read the token, the site
		// stays connected, and the hub checks the token at the site's next request.
		h.hub.Expel(ctx, change.site)
		latestRevision = change.revision
	}
	return latestRevision
}

// hubRow is the row of fleet_hub.
type hubRow struct {
	key       *ecdsa.PrivateKey // the TLS key, which tokens pin
	url       string            // the default address for new tokens
	plaintext bool              // The hub last listened without TLS.
}

// readOrCreateHub returns the hub's row. The first call creates it, with a new key.
func readOrCreateHub(ctx context.Context, tx *store.Tx) (hub hubRow, err error) {
	var der []byte
	row := tx.QueryRowContext(ctx, `SELECT private_key, url, plain FROM fleet_hub`)
	found, err := store.Found(row, &der, &hub.url, &hub.plaintext)
	if err != nil {
		return hub, fmt.Errorf("read the hub's key: %w", err)
	}
	if !found {
		if der, err = createHubKey(ctx, tx); err != nil {
			return hub, fmt.Errorf("create the hub's key: %w", err)
		}
	}

	parsed, _ := x509.ParsePKCS8PrivateKey(der) // After an error, the type assertion fails.
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok {
		return hub, errors.New("the hub's key in the database is damaged; restore a backup")
	}
	hub.key = key
	return hub, nil
}

// createHubKey generates and stores the hub's TLS key, and returns it in PKCS #8 form.
func createHubKey(ctx context.Context, tx *store.Tx) (der []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err = x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}

	_, err = tx.ExecContext(ctx, `INSERT INTO fleet_hub (id, private_key) VALUES (1, ?)`, der)
	return der, err
}
