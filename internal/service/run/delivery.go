package run

import (
	"cmp"
	"context"
	"fmt"

	"outlog/internal/deliver"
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
