package run

import (
	"context"
	"errors"
	"slices"

	"outlog/internal/admin"
	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/deliver"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/deliver/webhook"
	"outlog/node"
	"outlog/store"
)

// UsesGeneratedSecret reports whether a target signs with a secret that outlog generates.
func UsesGeneratedSecret(t deliver.Spec) bool {
	w, ok := t.To.(*webhook.Webhook)
	return ok && len(w.Secrets) == 0
}

// SecretOwner returns the name whose generated secret a target signs with. That is its previous name until
// the service has renamed it.
func SecretOwner(ctx context.Context, dir string, targets []Target, target Target) (string, error) {
	RepairSecretFiles(ctx, dir)

	// A command must find the secret even if the log is missing or unreadable.
	db, err := store.OpenReader(ctx, node.DatabasePath(dir))
	if errors.Is(err, store.ErrOlder) {
		return "", err
	}
	if err != nil {
		return target.SecretOwner(dir), nil
	}
	defer db.Close()

	others := slices.DeleteFunc(slices.Clone(targets), func(t Target) bool { return t.Name == target.Name })
	stored, _ := deliver.AsStored(ctx, db.Reader(), append([]Target{target}, others...))
	return stored[0].SecretOwner(dir), nil
}

// RepairSecretFiles lets a command find the log's generated secrets in their files, as after a restore. If the log is
// missing, unreadable or not yet migrated, the files are all that there is.
func RepairSecretFiles(ctx context.Context, dir string) {
	db, err := store.OpenReader(ctx, node.DatabasePath(dir))
	if err != nil {
		return
	}
	defer db.Close()

	_, _ = webhook.RepairSecretFiles(ctx, db.Reader(), dir)
}

// keyring provides the signing secrets that outlog generates for targets and for notifications.
type keyring struct {
	node *node.Engine
	dir  string
}

// load makes the log and the files agree. A failure stops no start: a target that lacks its secret reports that.
func (k keyring) load(ctx context.Context) {
	log := k.node.Logger("run")
	repaired, repairErr := webhook.RepairSecretFiles(ctx, k.node.Store().Reader(), k.dir)
	if len(repaired) > 0 {
		log.Info("the log has generated signing secrets that their files lacked, and they stay in use", "files", repaired,
			"advice", "to replace a secret, set the target's `secrets`")
	}

	if err := errors.Join(repairErr, webhook.ImportSecretFiles(ctx, k.node.Store(), k.dir)); err != nil {
		log.Warn("could not keep the generated signing secrets both in the log and in their files", "error", err)
	}
}

// secret returns the signing secret for a name, and generates it on first use.
func (k keyring) secret(name string) (webhook.Secret, error) {
	ctx, db := context.Background(), k.node.Store()
	secret, isStored, err := webhook.StoredSecret(ctx, db.Reader(), name)
	if isStored {
		return secret, err
	}
	if err != nil {
		return webhook.Secret{}, err
	}

	isNew := !platform.Exists(targetfile.Path(k.dir, datadir.Secret, name))
	if secret, err = webhook.GeneratedSecret(k.dir, name); err != nil {
		return webhook.Secret{}, err
	}
	if err := webhook.ImportSecretFiles(ctx, db, k.dir); err != nil {
		return webhook.Secret{}, err
	}

	if isNew {
		k.logNewSecret(ctx, name)
	}
	return secret, nil
}

// logNewSecret warns if the target has run before, because its receiver may expect another secret.
func (k keyring) logNewSecret(ctx context.Context, name string) {
	log := k.node.Logger("run")
	if hasRun := admin.CheckKnown(ctx, k.node.Store().Reader(), name) == nil; hasRun {
		log.Warn("the generated signing secret was replaced", "target", name,
			"advice", "give the receiver the secret that `outlog secret NAME` prints")
		return
	}
	log.Info("generated a signing secret", "target", name,
		"advice", "if the receiver checks signatures, give it the secret that `outlog secret NAME` prints")
}

// revealSecret returns a secret as plain text, which is the form that targets need.
func (k keyring) revealSecret(name string) (string, error) {
	s, err := k.secret(name)
	return s.Reveal(), err
}
