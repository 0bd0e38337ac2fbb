package cli

import (
	"context"

	"outlog/internal/admin/console"
	"outlog/internal/base/platform"
	"outlog/internal/fleet"
	"outlog/internal/service/check"
	runner "outlog/internal/service/run"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

// addLinkTrouble asks a running site why it does not reach headquarters, and adds that to a report.
func addLinkTrouble(ctx context.Context, config *runner.Config, report *check.Report) {
	owner, running, err := platform.OwnerOf(node.DatabasePath(config.Dir))
	if err != nil || !running || owner.Address == "" {
		return
	}
	// Without a response, what the log shows has to do.
	live, _ := console.Peer{Address: owner.Address, Token: config.Access.Token}.Status(ctx)
	for _, r := range live.Health {
		if r.Symptom == health.Unconnected && report.NotConnected != "" {
			report.NotConnected = r.Detail
		} else if r.Symptom == health.Apart || r.Component == fleet.Credentials {
			report.Warnings = append(report.Warnings, r.String()+"; "+r.Advice)
		}
	}
}
