package run

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/consumer"
	"outlog/internal/base/human"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

// withReason adds a reason to a list, or its texts to the one with the same component and symptom.
// Health shows only the first of such reasons.
func withReason(list []node.Reason, r node.Reason) []node.Reason {
	i := slices.IndexFunc(list, func(other node.Reason) bool { return other.Component == r.Component && other.Symptom == r.Symptom })
	if i < 0 {
		return append(list, r)
	}
	list[i].Detail += "; " + r.Detail
	if !strings.Contains(list[i].Advice, r.Advice) {
		list[i].Advice += "; " + r.Advice
	}
	return list
}

// everyMinute returns a function that repeats the reasons of read for a minute.
func everyMinute(read func() []node.Reason) func(context.Context) []node.Reason {
	var mu sync.Mutex
	var list []node.Reason
	var readAt time.Time
	return func(context.Context) []node.Reason {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(readAt) >= time.Minute {
			list, readAt = read(), time.Now()
		}
		return slices.Clone(list)
	}
}

// fileReasons reports the files of targets, notify and heartbeat that are gone, broken or about to expire.
func (r *Runner) fileReasons() (list []node.Reason) {
	r.mu.Lock()
	c := r.config
	r.mu.Unlock()
	checkFiles := func(section string, t deliver.Spec) {
		warn := func(errs []*kind.SettingError, advice string) {
			for _, e := range errs {
				list = withReason(list, node.Reason{Component: human.Printable(section + "." + e.Key), Symptom: health.Suspect, Severity: health.Warning,
					Detail: human.Printable(e.Text), Advice: advice})
			}
		}
		warn(kind.SettingErrors(t.To.Check()), "put the file back; outlog may still work with what it has read, but its next start fails")
		warn(t.Expiring(time.Now()), deliver.RenewalAdvice)
	}
	for _, t := range c.Targets {
		checkFiles("deliver."+t.Name, t)
		if HasMadeSecret(t) {
			list = append(list, r.keys.reasons("deliver."+t.Name, t.Name)...)
		}
	}
	for _, t := range c.Destinations() {
		checkFiles(t.Name, t)
	}
	return list
}

// reasons reports leftovers of removed targets.
func (r *Runner) reasons(ctx context.Context) (list []node.Reason) {
	names, _ := consumer.Names(ctx, r.node.Store().Reader()) // the node itself reports an unreadable log
	for _, name := range names {
		if !r.targets.Has(name) {
			list = append(list, node.Reason{Component: health.Component(name), Symptom: health.Pruning, Severity: health.Warning,
				Detail: human.Printable(name) + " is no longer a configured target, but events are still kept for it, and so are their rows in the application's table",
				Advice: "`outlog targets remove " + human.Word(name) + "` forgets it; if you configure it again instead, it resumes where it stopped"})
		}
	}
	return list
}
