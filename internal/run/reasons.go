package run

import (
	"context"

	"outlog/consumer"
	"outlog/internal/health"
	"outlog/node"
)

// reasons reports leftovers of removed targets.
func (r *Runner) reasons(ctx context.Context) (list []node.Reason) {
	names, _ := consumer.Names(ctx, r.node.Store().Reader()) // the node itself reports an unreadable log
	for _, name := range names {
		if !r.targets.Has(name) {
			list = append(list, node.Reason{Component: "consumer " + name, Symptom: health.Pruning, Severity: health.Warning,
				Detail: "no target has this name any more, and events stay in the log for it",
				Advice: "`outlog consumers remove " + health.Word(name) + "` forgets it; with its target back in the configuration it goes on where it was"})
		}
	}
	return list
}
