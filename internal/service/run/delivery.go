package run

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"outlog/internal/deliver"
	"outlog/internal/engine/health"
	"outlog/store"
)

// Target is a named destination for events, with its settings.
type Target = deliver.Spec

// openTargets adds a consumer for each target of the configuration.
func (r *Runner) openTargets(ctx context.Context) error {
	if _, _, err := r.applyTargets(ctx, r.config); err != nil {
		return err
	}
	for _, t := range r.targets.List() {
		r.log.Info("target", "name", t.Name, "to", t.Text)
	}
	r.warnOfShortTokens(r.config)
	r.node.AddReasons(r.reloadReasons)
	r.node.Watch().SetLimits(func(name string) health.Limit {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.config.Limit(name)
	})
	return nil
}

// applyTargets runs the targets of a configuration, at a start or a reload. It logs and returns a
// warning for each target with waiting events that are no longer sent.
func (r *Runner) applyTargets(ctx context.Context, c *Config) (changes deliver.Changes, warnings []string, err error) {
	warn := func(name string, takes func(string) bool, format string) {
		if n, _ := countLeftOut(ctx, r.node.Store(), name, takes); n > 0 { // the node itself reports an unreadable log
			warnings = append(warnings, fmt.Sprintf(format, name, health.Count(n, "waiting event", "waiting events")))
		}
	}
	for _, t := range c.Targets {
		if r.dropsAType(ctx, t) {
			warn(t.Name, matcher(t.Types...), "the new types of %s leave out %s; if that is a mistake, correct them, and see `outlog targets reset --help`")
		}
	}
	if changes, err = r.targets.Apply(ctx, c.Targets); err != nil {
		return changes, nil, err
	}
	for _, name := range changes.Removed {
		warn(name, func(string) bool { return false }, "%s is no longer in the file, and keeps %s; put it back to deliver them")
	}
	for _, text := range warnings {
		r.log.Warn("the new configuration leaves out waiting events", "detail", text)
	}
	return changes, warnings, nil
}

// dropsAType reports whether a target lacks an entry of its stored types. Otherwise its backlog need not be read.
func (r *Runner) dropsAType(ctx context.Context, t Target) bool {
	stored, _ := store.All(ctx, r.node.Store().Reader(), scanText, `SELECT value FROM outlog_consumers, json_each(types) WHERE name = ?`, t.Name)
	return len(t.Types) > 0 && slices.ContainsFunc(stored, func(pattern string) bool { return !slices.Contains(t.Types, pattern) })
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

// Limit returns how late a target may be, or the zero value if c is nil or has no such target.
func (c *Config) Limit(name string) health.Limit {
	if c != nil {
		if t, err := c.Target(name); err == nil {
			return t.Limit()
		}
	}
	return health.Limit{}
}
