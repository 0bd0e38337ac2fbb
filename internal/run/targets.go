package run

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/deliver"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/internal/health"
	"outlog/internal/run/check"
)

// Target is a named destination for events, with its settings.
type Target = deliver.Spec

// openTargets adds a consumer for each target of the configuration.
func (r *Runner) openTargets(ctx context.Context) error {
	r.claimRows()

	stored, _ := deliver.AsStored(ctx, r.reader, r.currentConfig().Targets) // Apply reports an error.
	for _, text := range r.formerNameWarnings(ctx, r.currentConfig().Targets, stored) {
		r.log.Warn("a target's former name is unknown", "detail", text)
	}
	if _, err := r.targets.Apply(ctx, r.targetsAfterOverlap(ctx)); err != nil {
		return err
	}

	for _, target := range r.targets.List() {
		r.log.Info("target", "name", target.Name, "to", target.Text)
	}
	r.warnOfShortTokens(r.currentConfig())

	r.node.AddCheck(r.reloadReasons)
	r.node.Watch().SetLimits(func(name string) health.Limit { return r.currentConfig().HealthLimit(name) })
	return nil
}

// formerNameWarnings warns of each `formerly` that renames nothing. stored must come from deliver.AsStored.
func (r *Runner) formerNameWarnings(ctx context.Context, targets, stored []Target) []string {
	names, _ := consumerstate.Names(ctx, r.reader) // The node itself reports an unreadable log.
	return check.TargetChange{Targets: targets, AsStored: stored, StoredNames: names}.Warnings()
}

// filterChangeWarnings returns a warning for each target whose new `when` also applies to waiting events. The targets
// must come from deliver.AsStored.
func (r *Runner) filterChangeWarnings(ctx context.Context, targets []Target) (warnings []string, err error) {
	for _, next := range targets {
		current, isKept := findTarget(r.currentConfig().Targets, next.Name)
		if !isKept || next.When == "" || next.When == current.When {
			continue
		}

		byType, err := delivery.CountUndelivered(ctx, r.reader, next.Name)
		if err != nil {
			return nil, fmt.Errorf("could not count the waiting events of %s: %w", next.Name, err)
		}
		var waiting int64
		for _, events := range byType {
			waiting += events.Open
		}
		if waiting > 0 {
			warnings = append(warnings, fmt.Sprintf("the new `when` of %s also applies to its %s; if it skips any, "+
				"no other target takes them over; see `outlog targets reset --help`",
				next.Name, human.Count(waiting, "waiting event", "waiting events")))
		}
	}
	return warnings, nil
}

func findTarget(targets []Target, name string) (target Target, found bool) {
	index := slices.IndexFunc(targets, func(t Target) bool { return t.Name == name })
	if index < 0 {
		return Target{}, false
	}
	return targets[index], true
}

// hasTargetForRows reports whether there is a target besides the own targets of schedules.
func (c *Config) hasTargetForRows() bool {
	return slices.ContainsFunc(c.Targets, func(t Target) bool { return !t.IsJob })
}

// Target returns the target with this name.
func (c *Config) Target(name string) (*Target, error) {
	names := make([]string, len(c.Targets))
	for i := range c.Targets {
		if c.Targets[i].Name == name {
			return &c.Targets[i], nil
		}
		names[i] = c.Targets[i].Name
	}
	return nil, fmt.Errorf("%s has no target %q; it has %q", cmp.Or(c.File, "the service"), name, names)
}

// HealthLimit returns the delay that a target may have and still count as healthy. It returns the
// zero value if c is nil or has no such target.
func (c *Config) HealthLimit(name string) health.Limit {
	if c == nil {
		return health.Limit{}
	}
	target, err := c.Target(name)
	if err != nil {
		return health.Limit{}
	}
	return target.HealthLimit()
}

func scanText(r *sql.Rows, s *string) error { return r.Scan(s) }
