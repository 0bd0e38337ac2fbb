package run

import (
	"context"
	"slices"
	"sync"
	"time"

	"outlog/consumer"
	"outlog/internal/deliver"
	"outlog/internal/engine/health"
	"outlog/node"
)

// certificateReasons returns the function that reports certificates which expire. It reads them once a minute.
func (r *Runner) certificateReasons() func(context.Context) []node.Reason {
	var mu sync.Mutex
	var list []node.Reason
	var readAt time.Time
	return func(context.Context) []node.Reason {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(readAt) < time.Minute {
			return slices.Clone(list)
		}
		r.mu.Lock()
		targets := r.config.Targets
		r.mu.Unlock()
		list, readAt = nil, time.Now()
		for _, t := range targets {
			for _, e := range t.Expiring(readAt) {
				list = append(list, node.Reason{Component: "credentials", Symptom: health.Suspect, Severity: health.Warning,
					Detail: health.Printable("deliver." + t.Name + "." + e.Error()), Advice: deliver.RenewalAdvice})
			}
		}
		return slices.Clone(list)
	}
}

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
