package run

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/health"
	"outlog/node"
)

// mergeReason adds a reason to a list. If the list has a reason with the same component and
// symptom, it appends the texts to that reason instead, because health would show only the first of
// the two.
func withReason(list []node.Reason, r node.Reason) []node.Reason {
	i := slices.IndexFunc(list, func(other node.Reason) bool {
		return other.Component == r.Component && other.Symptom == r.Symptom
	})
	if i < 0 {
		return append(list, r)
	}

	list[i].Detail += "; " + r.Detail
	if !strings.Contains(list[i].Advice, r.Advice) {
		list[i].Advice += "; " + r.Advice
	}
	return list
}

// cacheForAMinute returns a function that calls read at most once a minute, and otherwise returns
// the last result.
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

// fileReasons checks the files that the targets, `notify` and `heartbeat` depend on, such as
// certificates and signing secrets. It reports those that are missing, invalid or about to expire.
func (r *Runner) fileReasons() (list []node.Reason) {
	c := r.currentConfig()
	checkFiles := func(section string, t deliver.Spec) {
		add := func(what *health.Kind, e kind.SettingError, advice string) {
			list = withReason(list, what.Reason(human.Printable(section+"."+e.Key), human.Printable(e.Text), advice))
		}

		for _, e := range kind.SettingErrors(t.To.Check()) {
			add(health.SettingSuspicious, *e, "put the file back; outlog may still work with what it has read, but its next start fails")
		}
		for _, e := range t.ExpiringCertificates(time.Now()) {
			what := health.SettingSuspicious
			if e.Overdue {
				what = health.ExpiresSoon
			}
			add(what, e.SettingError, deliver.RenewalAdvice)
		}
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
	return c.redacted(list)
}

// redactReasons replaces the values of environment variables with ${NAME}, in place. Such values
// can occur in the file paths of a reason.
func (c *Config) redacted(list []node.Reason) []node.Reason {
	for i := range list {
		r := &list[i]
		r.Component = c.Redact(r.Component)
		r.Detail = c.Redact(r.Detail)
		r.Advice = c.Redact(r.Advice)
	}
	return list
}

// reportUnconfiguredTargets reports the targets that were removed from the configuration, but still
// have a cursor in the log.
func (r *Runner) reportLeftovers(ctx context.Context, report *health.Report) error {
	names, err := consumerstate.Names(ctx, private.Reader(r.node.Store()))
	for _, name := range names {
		if !r.targets.Has(name) {
			report.Add(health.TargetUnconfigured.Reason(health.ConsumerComponent(name),
				human.Printable(name)+" is no longer a configured target, but events are still kept for it, and so are their rows in the application's table",
				"`outlog targets remove "+human.ShellQuote(name)+"` forgets it; if you configure it again instead, it resumes where it stopped"))
		}
	}
	return err
}
