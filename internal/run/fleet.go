package run

import (
	"cmp"
	"strings"

	"outlog/broker"
	"outlog/internal/fleet"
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
		if !fleet.SubjectForm.MatchString(subject) {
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
