package console

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/base/web"
	"outlog/internal/fleet"
	"outlog/internal/fleet/headquarters"
)

// sitesPage is the list of sites, with the outcome of an action if there was one.
type sitesPage struct {
	headquarters.Access
	Sites []headquarters.Site
	Hub   bool // Sites can only be added if headquarters runs a hub.

	// URL and NoPin prefill the form that adds a site.
	URL   string
	NoPin bool

	// The remaining fields describe the action that has just run.
	Site  string
	Way   string // how the site connects with Token
	Token string // A new token is only shown this once.
	Done  string
	Wrong string
}

// siteAction is an action that waits for confirmation.
type siteAction struct {
	Do, Site, Button, Means string
	NoPin, Overlap          bool // copied from headquarters.Site
}

// siteActions are the actions that cannot be undone, and so need a confirmation.
var siteActions = map[string]siteAction{
	"revoke":  {Button: "Revoke token", Means: "The site is disconnected and cannot log in again. Its new events wait there until it gets a new token. The events that it has sent stay."},
	"replace": {Button: "Make a new token", Means: "The site's current token stops working at once, unless you keep it below. Its events wait there until it has the new token."},
	"dismiss": {Button: "Dismiss warnings", Means: "Headquarters stops warning about the events that this site has lost so far, about its duplicate ids, and about its rejected tokens. The events stay missing."},
	"confirm": {Button: "Confirm tokens", Means: "Headquarters stops warning that its tokens are as old as its backup, and empties the list of rejected logins."},
}

// sites shows the sites of a headquarters, with their logs.
func (c *console) sites(w http.ResponseWriter, r *http.Request) {
	c.showSites(w, r, http.StatusOK, sitesPage{})
}

func (c *console) showSites(w http.ResponseWriter, r *http.Request, status int, p sitesPage) {
	db := c.node.Store()
	last, err := headquarters.NextInvitation(r.Context(), private.Reader(db))
	if err == nil {
		p.Access, err = headquarters.ReadAccess(r.Context(), private.Reader(db))
	}
	if err == nil {
		p.Sites, err = headquarters.Sites(r.Context(), private.Reader(db), "", db.Now())
	}
	if err != nil && p.Token == "" { // a new token must not get lost
		c.fail(w, r, err)
		return
	}

	p.Hub = c.node.HubAddress() != ""
	if p.URL == "" {
		p.URL, p.NoPin = last.URL, last.NoPin
	}
	c.show(w, r, status, "sites", "Sites – outlog", p)
}

// actOnSite adds a site, or runs one of siteActions.
func (c *console) actOnSite(w http.ResponseWriter, r *http.Request) {
	if !web.MayAct(r) {
		c.show(w, r, http.StatusForbidden, "failed", "Not allowed", "This token is read-only.")
		return
	}

	r.Body = http.MaxBytesReader(w, r.Body, 16<<10)
	do := r.PostFormValue("do")
	ctx := r.Context()
	db := c.node.Store()
	p := sitesPage{Site: strings.TrimSpace(r.PostFormValue("site")), URL: strings.TrimSpace(r.PostFormValue("url")), NoPin: r.PostFormValue("no_pin") != ""}
	if a, ok := siteActions[do]; ok && r.PostFormValue("confirm") == "" {
		sites, err := headquarters.Sites(ctx, private.Reader(db), p.Site, db.Now())
		if err != nil {
			c.fail(w, r, err)
			return
		}
		a.Do, a.Site = do, p.Site
		if len(sites) == 1 {
			a.NoPin, a.Overlap = sites[0].NoPin, sites[0].Overlap
		}
		c.show(w, r, http.StatusOK, "confirm-site", a.Button+"? – outlog", a)
		return
	}
	var err error
	switch do {
	case "add", "replace":
		var t fleet.Token
		t, err = headquarters.Add(ctx, db, headquarters.Invitation{Site: p.Site, URL: p.URL, NoPin: p.NoPin, Replace: do == "replace",
			Overlap: do == "replace" && r.PostFormValue("overlap") != ""})
		if err == nil {
			p.Token, p.Way = t.Reveal(), t.DescribeConnection()
		}
	case "revoke":
		p.Done, err = "The token of "+p.Site+" is revoked.", headquarters.Revoke(ctx, db, p.Site)
	case "dismiss":
		var events int64
		events, err = headquarters.Dismiss(ctx, db, p.Site)
		p.Done = fmt.Sprintf("The warnings about %s are dismissed. Missing events: %d.", p.Site, events)
	case "confirm":
		p.Done, err = "The tokens are confirmed.", headquarters.Confirm(ctx, db)
	default:
		c.fail(w, r, web.BadRequest("do", "is none of add, replace, revoke, dismiss and confirm"))
		return
	}
	c.log.Info("an operator changed a site", "action", do, "site", p.Site, "who", web.CallerName(r), "from", r.RemoteAddr, "error", err)
	for _, input := range []error{fleet.ErrSite, fleet.ErrURL, headquarters.ErrNoURL, headquarters.ErrHasToken, headquarters.ErrNoToken, headquarters.ErrUnknownSite, headquarters.ErrOldSchema} {
		if errors.Is(err, input) {
			p.Done, p.Wrong = "", err.Error()
			c.showSites(w, r, http.StatusUnprocessableEntity, p)
			return
		}
	}
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.showSites(w, r, http.StatusOK, p)
}
