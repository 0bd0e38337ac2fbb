package run

import (
	"context"

	"outlog/consumer"
	"outlog/internal/engine/health"
	"outlog/node"
)

// reasons reports leftovers of removed targets.
func (r *Runner) reasons(ctx context.Context) (list []node.Reason) {
	names, _ := consumer.Names(ctx, r.node.Store().Reader()) // the node itself reports an unreadable log
	for _, name := range names {
		if !r.targets.Has(name) {
			list = append(list, node.Reason{Component: health.Component(name), Symptom: health.Pruning, Severity: health.Warning,
				Detail: health.Printable(name) + " is no longer a configured target, but events are still kept for it, and so are their rows in the application's table",
				Advice: "`outlog consumers remove " + health.Word(name) + "` forgets it; if you configure it again instead, it resumes where it stopped"})
		}
	}
	return list
}
