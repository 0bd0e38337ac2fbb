package headquarters

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"outlog/broker"
	"outlog/internal/fleet"
	"outlog/store"
)

var (
	// ErrHasToken is returned by Add for a site whose token is valid; the caller may set Replace.
	ErrHasToken = errors.New("this site already has a token")
	// ErrNoToken is returned by Revoke for a site that never had a token.
	ErrNoToken = errors.New("no such site with a token")
	// ErrNoURL is returned by Add for the first token, if it has no URL.
	ErrNoURL = errors.New("the first token needs the address at which sites reach the hub")
)

// Invitation describes the token that Add makes.
type Invitation struct {
	Site string
	// URL is where the site reaches the hub. Empty: as in the latest token.
	URL string
	// NoPin leaves out the pin, for a proxy that ends TLS with a certificate of its own. A hub
	// that listens without TLS implies it.
	NoPin bool
	// Replace ends the site's current token.
	Replace bool
}

// Add makes a token with which a site logs in at headquarters' own hub, at once. Only a hash of
// the secret is stored, so the token cannot be shown again.
//
// Errors: fleet.ErrSite, fleet.ErrURL, ErrNoURL, ErrHasToken, ErrOld.
func Add(ctx context.Context, db *store.DB, in Invitation) (t fleet.Token, err error) {
	if !fleet.SiteForm.MatchString(in.Site) {
		return t, fmt.Errorf("%w: %q", fleet.ErrSite, in.Site)
	}
	err = change(ctx, db, func(tx *store.Tx) error {
		hub, err := readHub(ctx, tx)
		if err != nil {
			return err
		}
		t = fleet.Token{Site: in.Site, URL: cmp.Or(in.URL, hub.url), Secret: rand.Text()}
		if t.URL == "" {
			return ErrNoURL
		}
		if err := fleet.CheckURL(t.URL); err != nil {
			return err
		}
		if !in.NoPin && !hub.plain && strings.HasPrefix(strings.ToLower(t.URL), "wss:") {
			if t.Pin, err = broker.Pin(hub.key); err != nil {
				return err
			}
		}
		var valid bool
		if _, err := store.Found(tx.QueryRowContext(ctx, `SELECT hash IS NOT NULL FROM fleet_tokens WHERE site = ?`, in.Site), &valid); err != nil {
			return err
		}
		if valid && !in.Replace {
			return fmt.Errorf("%s: %w", in.Site, ErrHasToken)
		}
		if _, err := tx.ExecContext(ctx, `UPDATE fleet_hub SET url = ?`, t.URL); err != nil {
			return err
		}
		hash := sha256.Sum256([]byte(t.Secret))
		_, err = tx.ExecContext(ctx, `REPLACE INTO fleet_tokens (site, hash, changed_at, revision) VALUES (?, ?, ?, `+nextRevision+`)`, in.Site, hash[:], tx.Now().UnixMicro())
		return err
	})
	if err != nil {
		return fleet.Token{}, err
	}
	return t, nil
}

const nextRevision = `(SELECT coalesce(max(revision), 0) + 1 FROM fleet_tokens)`

// Revoke ends a site's token. The hub accepts no request of the site after Revoke has returned,
// and closes its connections within a second. The events that the site has sent stay.
//
// Errors: ErrNoToken, ErrOld.
func Revoke(ctx context.Context, db *store.DB, site string) error {
	return change(ctx, db, func(tx *store.Tx) error {
		n, err := store.Affected(tx.ExecContext(ctx, `UPDATE fleet_tokens SET hash = NULL, changed_at = ?, revision = `+nextRevision+` WHERE site = ?`, tx.Now().UnixMicro(), site))
		if err == nil && n == 0 {
			err = fmt.Errorf("%s: %w", site, ErrNoToken)
		}
		return err
	})
}

// HubURL returns the address in the latest token, "" before the first.
func HubURL(ctx context.Context, q store.Querier) (url string, err error) {
	if v, err := version(ctx, q); err != nil || v != migrated {
		return "", err
	}
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT url FROM fleet_hub`), &url)
	return url, err
}
