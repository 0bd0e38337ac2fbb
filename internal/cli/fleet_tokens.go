package cli

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/fleet/headquarters"
)

type sitesAddCmd struct {
	dataDir
	jsonFlag
	Name    string `arg:"" help:"Name of the site: 1 to 64 letters, digits, '-' and '_'."`
	URL     string `name:"url" placeholder:"URL" help:"Address at which the site reaches the hub, such as wss://hq.example:8443. Default: as in the last token."`
	NoPin   bool   `name:"no-pin" help:"Trust the system's certificate authorities instead of the hub's key, for a proxy that ends TLS."`
	Replace bool   `help:"Replace the site's token; the old one stops working at once."`
}

// tokenDocument is what sites add --json prints.
type tokenDocument struct {
	Site   string `json:"site"`
	URL    string `json:"url"`
	Pinned bool   `json:"pinned"`
	Token  string `json:"token"`
}

// Run makes a token, and prints nothing else to standard output.
func (c *sitesAddCmd) Run(ctx context.Context, out output) error {
	db, err := c.openHeadquarters(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	t, err := headquarters.Add(ctx, db, headquarters.Invitation{Site: c.Name, URL: c.URL, NoPin: c.NoPin, Replace: c.Replace})
	switch {
	case errors.Is(err, headquarters.ErrHasToken):
		return fmt.Errorf("%w, which stays valid but cannot be shown again; if you redirected this command into the token's file, the shell has emptied it: "+
			"copy the file back from the site, or repeat the command with --replace and restart the site with the new token", err)
	case errors.Is(err, headquarters.ErrNoURL):
		return fmt.Errorf("%w; add --url wss://HOST:PORT", err)
	case err != nil:
		return err
	}
	return c.say(out.Out, tokenDocument{t.Site, t.URL, t.Pin != "", t.Reveal()}, "%s\n", t.Reveal())
}

type sitesRevokeCmd struct {
	dataDir
	jsonFlag
	Name string `arg:"" help:"Name of the site."`
}

// Run ends a site's token.
func (c *sitesRevokeCmd) Run(ctx context.Context, out output) error {
	db, err := c.openHeadquarters(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	err = headquarters.Revoke(ctx, db, c.Name)
	if errors.Is(err, headquarters.ErrNoToken) {
		err = fmt.Errorf("%w; `outlog sites list` shows the sites, and a site of external NATS servers is revoked on those servers", err)
	}
	if err != nil {
		return err
	}
	return c.say(out.Out, map[string]string{"site": c.Name, "token": headquarters.Revoked}, "revoked the token of %s; the events that it has sent stay\n", c.Name)
}
