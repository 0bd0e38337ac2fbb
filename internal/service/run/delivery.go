package run

import (
	"cmp"
	"context"
	"fmt"

	"outlog/internal/deliver"
	"outlog/internal/engine/health"
)

// Target is a named destination for events, with its settings.
type Target = deliver.Spec

// openTargets adds a consumer for each target of the configuration.
func (r *Runner) openTargets(ctx context.Context) error {
	if _, err := r.targets.Apply(ctx, r.config.Targets); err != nil {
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
