package run

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/deliver"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/kind"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/health"
	"outlog/node"
)

// mergeReason adds a reason to a list. If the list has a reason with the same component and
// symptom, it appends the texts to that reason instead, because health would show only the first of
// the two.
func mergeReason(reasons []node.Reason, reason node.Reason) []node.Reason {
	i := slices.IndexFunc(reasons, func(other node.Reason) bool {
		return other.Component == reason.Component && other.Symptom == reason.Symptom
	})
	if i < 0 {
		return append(reasons, reason)
	}

	reasons[i].Detail += "; " + reason.Detail
	if !strings.Contains(reasons[i].Advice, reason.Advice) {
		reasons[i].Advice += "; " + reason.Advice
	}
	return reasons
}

// cacheForAMinute returns a function that calls read once a minute and after each reload, and otherwise returns
// the last result.
func (r *Runner) cacheForAMinute(read func() []node.Reason) func(context.Context) []node.Reason {
	var mu sync.Mutex
	var reasons []node.Reason
	var readAt time.Time
	var readFor *Config

	return func(context.Context) []node.Reason {
		mu.Lock()
		defer mu.Unlock()
		if config := r.currentConfig(); config != readFor || time.Since(readAt) >= time.Minute {
			reasons, readAt, readFor = read(), time.Now(), config
		}
		return slices.Clone(reasons)
	}
}

// fileReasons checks the files that the targets, `notify` and `heartbeat` depend on, such as
// certificates and signing secrets. It reports those that are missing, invalid or about to expire.
func (r *Runner) fileReasons() (reasons []node.Reason) {
	config := r.currentConfig()
	checkFiles := func(section string, target deliver.Spec) {
		add := func(reasonKind *health.Kind, problem kind.SettingError, advice string) {
			component := human.Printable(section + "." + problem.Key)
			reasons = mergeReason(reasons, reasonKind.Reason(component, human.Printable(problem.Text), advice))
		}

		for _, problem := range kind.SettingErrors(target.To.Check()) {
			add(health.SettingSuspicious, *problem,
				"put the file back; outlog may still work with what it has read, but its next start fails")
		}
		if to, isCommand := target.To.(*command.Command); isCommand && to.MayBeMissing {
			for _, problem := range kind.SettingErrors(to.CheckStart()) {
				add(health.CommandMissing, *problem, "correct it, and run `outlog reload` if you have changed outlog.yaml")
			}
		}
		for _, problem := range target.ExpiringCertificates(time.Now()) {
			reasonKind := health.SettingSuspicious
			if problem.Overdue {
				reasonKind = health.ExpiresSoon
			}
			add(reasonKind, problem.SettingError, deliver.RenewalAdvice)
		}
	}

	for _, target := range config.Targets {
		section := "deliver."
		if target.IsJob {
			section = "schedules."
		}
		checkFiles(section+target.Name, target)
	}
	for _, target := range config.Destinations() {
		checkFiles(target.Name, target)
	}
	return config.redactReasons(reasons)
}

// redactReasons replaces the values of environment variables with ${NAME}, in place. Such values
// can occur in the file paths of a reason.
func (c *Config) redactReasons(reasons []node.Reason) []node.Reason {
	for i := range reasons {
		r := &reasons[i]
		r.Component = c.Redact(r.Component)
		r.Detail = c.Redact(r.Detail)
		r.Advice = c.Redact(r.Advice)
	}
	return reasons
}

// reportUnconfiguredTargets reports the targets that were removed from the configuration, but still
// have a cursor in the log.
func (r *Runner) reportUnconfiguredTargets(ctx context.Context, report *health.Report) error {
	names, err := consumerstate.Names(ctx, r.reader)
	for _, name := range slices.DeleteFunc(names, r.targets.Has) {
		isInRelease, err := consumerstate.IsInRelease(ctx, r.reader, name)
		if err != nil {
			return err
		}
		if !isInRelease {
			report.Add(health.TargetUnconfigured.Reason(health.ConsumerComponent(name),
				human.Printable(name)+" is no longer a configured target, but events are still kept for it, "+
					"and so are their rows in the application's table",
				"`outlog targets remove "+human.ShellQuote(name)+
					"` forgets it, and gives up its unsent events; if you configure it again instead, it resumes where it stopped"))
		}
	}
	return err
}
