package run

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"outlog/broker"
	"outlog/internal/fleet"
	"outlog/internal/headquarters"
	"outlog/internal/health"
	"outlog/node"
)

// Hub is how the NATS servers between sites and headquarters are reached.
type Hub struct {
	URL   string `yaml:"url"`
	Creds string `yaml:"creds"`
	Token string `yaml:"token"`
	CA    string `yaml:"ca"`
	Cert  string `yaml:"cert"`
	Key   string `yaml:"key"`
}

// upstream makes this node a site.
type upstream struct {
	Site string `yaml:"site"`
	Hub  `yaml:",inline"`
}

// collect makes this node headquarters.
type collect struct {
	Hub     `yaml:",inline"`
	Subject string `yaml:"subject"` // several are separated by commas, as URLs are
	IDs     string `yaml:"ids"`
}

// collected is the form of a subject that headquarters listens to.
var collected = regexp.MustCompile(`^([^\s.>]+\.)+(\*|[A-Za-z0-9_-]{1,64})$`)

// resolveFleet checks what makes the node a site, or headquarters.
func (c *Config) resolveFleet(d *document) error {
	u, k := d.values.Upstream, d.values.Collect
	if u != (upstream{}) {
		var err error
		if c.Upstream, err = c.hub(d, "upstream", u.Hub); err != nil {
			return err
		}
		if c.Site = u.Site; !fleet.SiteForm.MatchString(u.Site) {
			return d.at("upstream.site", "%q: %v", u.Site, fleet.ErrSite)
		}
	}
	if k == (collect{}) {
		return nil
	}
	var err error
	if c.Collect, err = c.hub(d, "collect", k.Hub); err != nil {
		return err
	}
	for subject := range strings.SplitSeq(cmp.Or(k.Subject, fleet.Subject+".*"), ",") {
		subject = strings.TrimSpace(subject)
		if !collected.MatchString(subject) {
			return d.at("collect.subject", "%q does not end in .* or a site's name; the default is %s.*", subject, fleet.Subject)
		}
		c.CollectSubjects = append(c.CollectSubjects, subject)
	}
	if k.IDs != "" && k.IDs != "site" && k.IDs != "keep" {
		return d.at("collect.ids", "%q is neither site, which makes order 42 of shop-1 shop-1/42, nor keep, for ids that are unique among all sites", k.IDs)
	}
	c.KeepIDs = k.IDs == "keep"
	return nil
}

func (c *Config) hub(d *document, key string, h Hub) (n broker.NATS, err error) {
	if h.URL == "" {
		flag := map[string]string{"upstream": "--upstream", "collect": "--nats-url"}[key]
		return n, d.at(key, "the NATS servers are missing; set url (%s) to nats://host:port or tls://host:port", flag)
	}
	if strings.Contains(h.URL, "@") {
		return n, d.at(key+".url", "user and password do not belong into the URL; use token or creds")
	}
	token, err := c.secret(d, key+".token", h.Token)
	if err != nil {
		return n, err
	}
	n = broker.NATS{URL: h.URL, Token: token, Creds: c.path(h.Creds), CA: c.path(h.CA), Cert: c.path(h.Cert), Key: c.path(h.Key)}
	if _, err := broker.NewLine(n, key, nil); err != nil {
		return n, d.at(key, "%v", err)
	}
	return n, filesExist(d, key, n)
}

// openHeadquarters makes the part that takes the events of sites.
func (r *Runner) openHeadquarters() error {
	c, log := r.config, r.o.Logger.With("component", "headquarters")
	if c.Collect.URL == "" {
		return nil
	}
	line, err := broker.NewLine(c.Collect, "outlog headquarters", log)
	if err != nil {
		return err
	}
	r.headquarters = headquarters.New(r.node.Store(), r.node.Log(), line, headquarters.Options{Subjects: c.CollectSubjects, KeepIDs: c.KeepIDs, Logger: log})
	return nil
}

// siteReasons reports problems with the connection to the sites, and with sites: one
// reason for each state. A silent site is not a problem, because shops close at night;
// metrics show it.
func (r *Runner) siteReasons(ctx context.Context) (list []node.Reason) {
	const part = "headquarters"
	if r.headquarters == nil {
		return nil
	}
	if o := r.headquarters.Outage(); o != nil && time.Since(o.Since) > health.Patience {
		list = append(list, node.Reason{Component: part, Symptom: health.Apart, Severity: health.Problem, Since: &o.Since, NotReady: true,
			Detail: o.Err.Error(), Advice: "events wait in the sites' logs, and follow by themselves once the cause ends"})
	}
	sites, _ := headquarters.Sites(ctx, r.node.Store().Reader(), "", r.node.Store().Now()) // the node itself reports an unreadable log
	for _, s := range []struct{ state, symptom, detail, advice string }{
		{headquarters.Held, health.Apart, "an event of site %s is refused", "`outlog sites show %s` names the event and the reason"},
		{headquarters.Copied, health.Copied, "two nodes run under one name, %s", "`outlog sites show %s` names both; give one of them another --site"},
	} {
		n, first := 0, headquarters.Site{}
		for _, site := range sites {
			if site.State != s.state {
				continue
			}
			if n++; n == 1 {
				first = site
			}
		}
		if n == 0 {
			continue
		}
		reason := node.Reason{Component: part, Symptom: s.symptom, Severity: health.Warning,
			Detail: fmt.Sprintf(s.detail, first.Name), Advice: fmt.Sprintf(s.advice, first.Name)}
		if n > 1 {
			reason.Detail += fmt.Sprintf(", and the same of %d more", n-1)
		}
		list = append(list, reason)
	}
	return list
}
