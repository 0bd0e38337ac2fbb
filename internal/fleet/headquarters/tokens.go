package headquarters

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"outlog/broker"
	"outlog/internal/fleet"
	"outlog/store"
)

var (
	// ErrHasToken is returned by Add for a site whose token is valid; the caller may set Replace or Overlap.
	ErrHasToken = errors.New("this site already has a token")
	// ErrNoToken is returned by Revoke for a site that never had a token.
	ErrNoToken = errors.New("no such site with a token")
	// ErrNoURL is returned by Add for the first token, if it has no URL.
	ErrNoURL = errors.New("the first token needs the address at which sites reach the hub")
)

// Invitation describes the token that Add creates.
type Invitation struct {
	Site string
	// URL is where the site reaches the hub. If it is empty, URL and NoPin are copied from the
	// site's latest token. A new site copies them from the latest invitation that had a URL.
	URL string
	// NoPin leaves out the pin of the hub's key, for a proxy that terminates TLS with its own
	// certificate. It is implied if the hub listens without TLS.
	NoPin bool
	// Replace revokes the site's current token at once.
	Replace bool
	// Overlap revokes the site's current token when the new token is first used.
	Overlap bool
}

// Add creates a token with which a site can log in at headquarters' own hub. The token is valid
// at once. Only a hash of its secret is stored, so it cannot be shown again.
//
// Errors: fleet.ErrSite, fleet.ErrURL, ErrNoURL, ErrHasToken, ErrOld.
func Add(ctx context.Context, db *store.DB, in Invitation) (t fleet.Token, err error) {
	if !fleet.SiteForm.MatchString(in.Site) {
		return t, fmt.Errorf("%w: %q", fleet.ErrSite, in.Site)
	}

	err = change(ctx, db, func(tx *store.Tx, version int) (err error) {
		t, err = add(ctx, tx, version, in)
		return err
	})
	if err != nil {
		return fleet.Token{}, err
	}
	return t, nil
}

// createToken fills in the invitation's defaults, validates its URL, and stores a new token.
func add(ctx context.Context, tx *store.Tx, version int, in Invitation) (t fleet.Token, err error) {
	hub, err := readHub(ctx, tx)
	if err != nil {
		return t, err
	}

	t = fleet.Token{Site: in.Site, URL: cmp.Or(in.URL, hub.url), Secret: rand.Text()}
	if in.URL == "" && version == migrated {
		var noPin bool
		err := tx.QueryRowContext(ctx, `
			SELECT coalesce(t.url, h.url), coalesce(t.no_pin, h.no_pin)
			FROM fleet_hub h
			LEFT JOIN fleet_tokens t ON t.site = ? AND t.url <> ''`,
			in.Site).Scan(&t.URL, &noPin)
		if err != nil {
			return t, err
		}
		in.NoPin = in.NoPin || noPin
	}

	if t.URL == "" {
		return t, ErrNoURL
	}
	if err := fleet.CheckURL(t.URL); err != nil {
		return t, err
	}

	// CheckURL does not check the port, so that existing tokens stay readable.
	if u, _ := url.Parse(t.URL); u.Port() != "" {
		port, err := strconv.ParseUint(u.Port(), 10, 16)
		isValidPort := err == nil && port > 0
		if !isValidPort {
			return t, fmt.Errorf("%w %q; write a port from 1 to 65535", fleet.ErrURL, t.URL)
		}
	}

	hubServesTLS := !hub.plain && strings.HasPrefix(strings.ToLower(t.URL), "wss:")
	if hubServesTLS && !in.NoPin {
		if t.Pin, err = broker.Pin(hub.key); err != nil {
			return t, err
		}
	}
	return t, storeToken(ctx, tx, version, in, t)
}

// storeToken stores the hash of a new token. With an overlap, it becomes the site's next token.
// Otherwise it becomes the current token.
func storeToken(ctx context.Context, tx *store.Tx, version int, in Invitation, t fleet.Token) error {
	var current []byte
	var since int64
	row := tx.QueryRowContext(ctx, `SELECT hash, changed_at FROM fleet_tokens WHERE site = ?`, in.Site)
	if _, err := store.Found(row, &current, &since); err != nil {
		return err
	}

	sum := sha256.Sum256([]byte(t.Secret))
	hash, changed := sum[:], tx.Now().UnixMicro()
	if current != nil {
		switch {
		case in.Overlap && version != migrated:
			return ErrOld
		case in.Overlap:
			hash, changed = current, since
		case !in.Replace:
			return fmt.Errorf("%s: %w", in.Site, ErrHasToken)
		}
	}

	// An explicit URL also becomes the default for new sites.
	hasExplicitURL := in.URL != ""
	args := []any{in.Site, hash, changed, t.URL, hasExplicitURL, in.NoPin, sum[:]}
	const (
		replaceToken = `REPLACE INTO fleet_tokens (site, hash, changed_at, revision)
			VALUES (?1, ?2, ?3, ` + nextRevision + `)`
		setDefaultURL = `UPDATE fleet_hub SET url = ?4 WHERE ?5`
	)
	if version != migrated {
		return execAll(ctx, tx, args, replaceToken, setDefaultURL)
	}
	return execAll(ctx, tx, args, retire, replaceToken, setDefaultURL,
		`UPDATE fleet_tokens SET url = ?4, no_pin = ?6, next_hash = nullif(?7, hash) WHERE site = ?1`,
		`UPDATE fleet_hub SET no_pin = ?6 WHERE ?5`)
}

// retireTokensSQL copies the current and the next token of the site ?1 to fleet_old_tokens,
// except for the token whose hash is ?2.
const retire = `
	INSERT OR IGNORE INTO fleet_old_tokens (site, hash)
	SELECT ?1, hash
	FROM (SELECT hash FROM fleet_tokens WHERE site = ?1 UNION SELECT next_hash FROM fleet_tokens WHERE site = ?1)
	WHERE hash IS NOT NULL AND hash IS NOT ?2`

// nextRevisionSQL numbers a change of fleet_tokens, so that a running hub can find it.
const nextRevision = `(SELECT coalesce(max(revision), 0) + 1 FROM fleet_tokens)`

// Revoke revokes a site's tokens. The hub accepts no request from the site after Revoke has
// returned, and closes its connections within a second. The site's imported events are kept.
//
// Errors: ErrNoToken, ErrOld.
func Revoke(ctx context.Context, db *store.DB, site string) error {
	return change(ctx, db, func(tx *store.Tx, version int) error {
		if version == migrated {
			err := execAll(ctx, tx, []any{site, nil}, retire,
				`UPDATE fleet_tokens SET next_hash = NULL WHERE site = ?1`)
			if err != nil {
				return err
			}
		}

		n, err := store.Affected(tx.ExecContext(ctx,
			`UPDATE fleet_tokens SET hash = NULL, changed_at = ?, revision = `+nextRevision+` WHERE site = ?`,
			tx.Now().UnixMicro(), site))
		if err != nil {
			return err
		}
		if n == 0 {
			return fmt.Errorf("%s: %w", site, ErrNoToken)
		}
		return nil
	})
}

// NextInvitation returns the URL and the NoPin that a new site gets by default. The URL is empty
// before the first token.
func NextInvitation(ctx context.Context, q store.Querier) (in Invitation, err error) {
	v, err := version(ctx, q)
	if err != nil {
		return in, err
	}
	if v != migrated {
		return in, nil
	}

	_, err = store.Found(q.QueryRowContext(ctx, `SELECT url, no_pin FROM fleet_hub`), &in.URL, &in.NoPin)
	return in, err
}
