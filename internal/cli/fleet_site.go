package cli

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"strings"

	"outlog/internal/base/platform"
	"outlog/internal/fleet"
	"outlog/internal/service/check"
	runner "outlog/internal/service/run"
	"outlog/internal/service/settings"
	"outlog/internal/upkeep/health"
	"outlog/node"
	"outlog/store"
)

// addLinkTrouble asks a running site why it does not reach headquarters, and adds that to a report.
func addLinkTrouble(ctx context.Context, config *runner.Config, report *check.Report) {
	owner, running, err := platform.OwnerOf(node.DatabasePath(config.Dir))
	if err != nil || !running {
		return
	}
	d := statusDocument{Owner: &owner}
	d.ask(ctx, config.Access.Token)
	if d.Running == nil {
		return
	}
	for _, r := range d.Running.Health {
		if r.Symptom == health.Unconnected && report.NotConnected != "" {
			report.NotConnected = strings.TrimPrefix(r.Detail, fleet.NotConnectedYet)
		} else if r.Symptom == health.Apart {
			report.Warnings = append(report.Warnings, r.String()+"; "+r.Advice)
		}
	}
}

// unstartedSite returns the reason for a site that has no log yet, and nil for any other node.
func unstartedSite(config *settings.Config) []health.Reason {
	if _, err := os.Stat(node.DatabasePath(config.Dir)); !errors.Is(err, fs.ErrNotExist) || (config.Site == "" && config.Join == "") {
		return nil
	}
	r := fleet.NotConnected("the site has not been started")
	r.Advice = "start it with outlog run"
	return []health.Reason{r}
}

// noteUnconnected sets d.unconnected for a site that cannot be asked.
func (d *statusDocument) noteUnconnected(ctx context.Context, db *store.DB) error {
	if d.Running != nil || d.Upstream == nil {
		return nil
	}
	has, err := fleet.HasConnected(ctx, db.Reader(), "")
	if !has {
		d.unconnected = []health.Reason{fleet.NotConnected("the site's log has the cause")}
	}
	return err
}
