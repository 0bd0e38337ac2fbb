package check

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/deliver"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/deploy"
	"outlog/store"
)

// TargetChange describes a change of the targets, in the same words for `outlog check`, a reload and a start.
type TargetChange struct {
	Targets     []deliver.Spec
	AsStored    []deliver.Spec // the result of deliver.AsStored for Targets
	StoredNames []string       // of all targets that have a cursor
}

// Warnings warns of each `formerly` that renames nothing, and of each heir whose receiver needs another secret.
func (c TargetChange) Warnings() (warnings []string) {
	for i, target := range c.Targets {
		isNew := !slices.Contains(c.StoredNames, c.AsStored[i].Name)
		if isNew && c.AsStored[i].Formerly != "" && len(c.StoredNames) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s is a new target, because none named %s has run; "+
				"compare its `formerly` with the names in `outlog targets`", target.Name, target.Formerly))
		}

		isHeir := isNew && target.Formerly != "" && c.AsStored[i].Formerly == ""
		if hook, isWebhook := target.To.(*webhook.Webhook); isHeir && isWebhook && len(hook.Secrets) == 0 {
			warnings = append(warnings, fmt.Sprintf("%s signs with a new secret, and not with that of %s; "+
				"give its receiver the one that `outlog secret %s` prints", target.Name, target.Formerly, human.ShellQuote(target.Name)))
		}
	}
	return warnings
}

// addEffects reports what a start or a reload would do to events. db is nil before the first start.
func (r *Report) addEffects(ctx context.Context, db *store.Engine, targets []deliver.Spec) error {
	if db == nil {
		return nil
	}

	change, err := deliver.Plan(ctx, db, targets)
	if errors.Is(err, deploy.ErrUnfinished) {
		r.Warnings = append(r.Warnings, err.Error()+", so this check cannot say what a further one would do to events")
		return nil
	}
	if err != nil {
		return err
	}

	for _, effect := range change.Effects() {
		r.Warnings = append(r.Warnings, effect.String())
		if effect.Kind == deploy.SetAside {
			i := slices.IndexFunc(r.Targets, func(t TargetReport) bool { return t.Name == effect.Consumer })
			r.Targets[i].LeftOut += effect.Events
		}
	}
	return nil
}

// rename turns the report about a stored target into one about its new name.
func (r *TargetReport) rename(target deliver.Spec) {
	r.RenamedFrom = r.Name
	r.StartText = "is renamed from " + r.Name + ", and " + r.StartText
	r.Name = target.Name
	r.To = target.Describe().Text
}
