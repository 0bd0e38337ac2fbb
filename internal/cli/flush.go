package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/service/locate"
	runner "outlog/internal/service/run"
	"outlog/internal/service/settings"
)

// readDeliveries lists the commands whose result depends on the latest deliveries.
var readDeliveries = []string{
	"status", "targets", "deliveries", "explain", "retry", "discard", "resend",
	"prune", "trim", "backup", "tenants", "dead", "consumers",
}

// flushService asks the running service to store its latest results, if the command is about to
// read them. It skips `status --check`, because a monitor would cause writes day and night.
func flushService(ctx context.Context, line *kong.Context, load func() (*runner.Config, error)) {
	name, _, _ := strings.Cut(line.Command(), " ")
	if !slices.Contains(readDeliveries, name) || isPluginCall(line.Args) {
		return
	}

	findToken := func() string {
		if flag := findFlag(line.Selected(), "token"); flag != nil {
			return flag.Target.String()
		}
		if c, _ := load(); c != nil && c.Access.Token != settings.Hidden {
			return c.Access.Token
		}
		return ""
	}
	serviceclient.Flush(ctx, locate.Log(dirOf(line)).Database(), findToken)
}
