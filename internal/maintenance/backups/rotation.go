package backups

import (
	"errors"
	"maps"
	"os"
	"slices"

	"outlog/internal/base/platform"
)

// rotate deletes the own backups beyond the newest keep, except the last one of something that is gone. Call it only
// after a sound backup.
func (d *directory) rotate(keep int) error {
	var kept []Manifest
	var errs []error
	for i, m := range d.own {
		if i < keep || m.hasMoreThan(d.own[:i]) {
			kept = append(kept, m)
			continue
		}
		if err := d.remove(m); err != nil {
			kept = append(kept, m)
			errs = append(errs, err)
		}
	}

	d.own = kept
	return errors.Join(errs...)
}

// hasMoreThan reports whether the later backups, newest first, lack something that no rule has deleted: the events
// that a rollback of the disk has taken back, a file that was replaced, or a tenant that is missing.
func (m Manifest) hasMoreThan(later []Manifest) bool {
	successor := later[len(later)-1]
	if m.Generation != successor.Generation || m.Head > successor.Head {
		return true
	}
	if len(m.ReplacedFiles(successor)) > 0 {
		return true
	}

	isLastCopy := func(app App) bool { return successor.lacksTenant(app) && !hasReturnedOrIsRemoved(app, later) }
	return slices.ContainsFunc(m.Apps, isLastCopy)
}

// hasReturnedOrIsRemoved reports whether a tenant's file is back unchanged in the first of the later backups that does
// not miss it, or has been removed by then.
func hasReturnedOrIsRemoved(tenant App, later []Manifest) bool {
	for _, m := range slices.Backward(later) {
		if m.lacksTenant(tenant) {
			continue
		}
		returned, found := m.appsByPath()[tenant.Path]
		return !found || returned.continues(tenant)
	}
	return false
}

func (m Manifest) lacksTenant(app App) bool {
	return app.Tenant != "" && slices.Contains(m.MissingTenants, app.Tenant)
}

// setGenerations compares the log and the application's files of a new backup with their last own ones.
func (d *directory) setGenerations(m *Manifest) {
	if len(d.own) == 0 {
		return
	}
	m.Generation = d.own[0].Generation
	if m.Head < d.own[0].Head {
		m.Generation++
	}

	previousApps := map[string]App{}
	for _, earlier := range slices.Backward(d.own) {
		maps.Copy(previousApps, earlier.appsByPath())
	}
	for i, app := range m.Apps {
		previous := previousApps[app.Path]
		m.Apps[i].Generation = previous.Generation
		if app.LastRow < previous.LastRow {
			m.Apps[i].Generation++
		}
	}
}

// remove deletes a backup. It takes its name away first, so that a crash leaves no half of a backup.
func (d *directory) remove(m Manifest) error {
	if err := platform.Rename(m.Path, d.unfinishedPath()); err != nil {
		return err
	}
	if err := platform.SyncDir(d.path); err != nil {
		return err
	}
	return os.RemoveAll(d.unfinishedPath())
}
