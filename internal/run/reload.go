package run

import (
	"context"
	"errors"
	"reflect"
	"slices"
)

// Reload applies a new configuration while the node runs: it adds, changes and removes
// targets. A removed target keeps its place in the log. If the new configuration
// cannot be used, the old one stays in force unchanged.
func (r *Runner) Reload(ctx context.Context, c *Config) error {
	if err := r.config.fixed(c); err != nil {
		return err
	}
	var begun, same []string
	var prepared []*live
	for _, t := range c.Targets {
		if old := r.targets[t.Name]; old != nil && old.Same(&t) {
			same = append(same, t.Name)
			continue
		}
		l, err := r.prepare(t)
		if err != nil {
			for _, l := range prepared {
				l.close()
			}
			return err
		}
		prepared, begun = append(prepared, l), append(begun, t.Name)
	}
	ended, errs := r.end(ctx, same)
	for _, l := range prepared {
		errs = append(errs, r.begin(l))
	}
	r.mu.Lock()
	r.config = c
	r.mu.Unlock()
	r.log.Info("configuration read again", "begun", begun, "ended", ended, "unchanged", same)
	return errors.Join(errs...)
}

// end stops all targets but those to keep.
func (r *Runner) end(ctx context.Context, keep []string) (ended []string, errs []error) {
	r.mu.Lock()
	var stop []*live
	for name, l := range r.targets {
		if !slices.Contains(keep, name) {
			stop = append(stop, l)
			delete(r.targets, name)
		}
	}
	r.mu.Unlock()
	for _, l := range stop {
		if l.pull != nil {
			l.close() // before the wait for its handlers, which wait for workers
		}
		errs = append(errs, r.node.StopConsumer(ctx, l.Name))
		l.close()
		ended = append(ended, l.Name)
	}
	slices.Sort(ended)
	return ended, errs
}

// fixed returns an error if a new configuration changes a setting that needs a restart.
func (c *Config) fixed(other *Config) error {
	var errs []error
	for _, v := range []struct {
		key      string
		old, new any
	}{
		{"database", c.Databases, other.Databases}, {"table", c.Table, other.Table}, {"columns", c.Columns, other.Columns}, {"dir", c.Dir, other.Dir},
		{"nats", c.NATS, other.NATS}, {"retention", c.Retention, other.Retention}, {"max_disk", c.MaxDisk, other.MaxDisk},
		{"notify", c.Notify, other.Notify}, {"allow_network_fs", c.NetworkFS, other.NetworkFS},
		{"http", c.Access.Addr, other.Access.Addr}, {"token", c.Access.Token, other.Access.Token}, {"read_token", c.Access.ReadToken, other.Access.ReadToken}, {"public_host", c.Access.PublicHost, other.Access.PublicHost},
		{"upstream", c.Upstream, other.Upstream}, {"upstream.site", c.Site, other.Site},
		{"collect", c.Collect, other.Collect}, {"collect.subject", c.CollectSubjects, other.CollectSubjects}, {"collect.ids", c.KeepIDs, other.KeepIDs},
	} {
		if !reflect.DeepEqual(v.old, v.new) {
			errs = append(errs, other.document.at(v.key, "a change of this takes a restart"))
		}
	}
	return errors.Join(errs...)
}
