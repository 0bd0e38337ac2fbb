package check

import (
	"maps"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/health"
	"outlog/internal/run/appfile"
	"outlog/internal/run/settings"
	"outlog/node"
)

// Lockouts reports to a command which files the service can lock the application out of.
func Lockouts(config *settings.Config) []health.Reason {
	tenants, _ := config.TenantFiles() // checkTenants reports a folder that cannot be listed.
	return lockouts(config, slices.Collect(maps.Values(tenants)), node.DatabasePath(config.Dir))
}

// OwnLockouts is Lockouts for the service itself, which knows its tenants' files.
func OwnLockouts(config *settings.Config, tenantFiles []string) []health.Reason {
	return lockouts(config, tenantFiles, "")
}

// lockouts returns one reason for each affected file that is listed by name, and one for all tenants.
func lockouts(config *settings.Config, tenantFiles []string, logPath string) (reasons []health.Reason) {
	report := func(source string, paths ...string) {
		var found []*appfile.Lockout
		for _, path := range paths {
			if lockout := appfile.FindLockout(path, logPath); lockout != nil {
				found = append(found, lockout)
			}
		}
		if len(found) > 0 {
			reasons = append(reasons, lockoutReason(config, source, found))
		}
	}

	for _, path := range config.Files() {
		report(path, path)
	}
	if config.Pattern != nil {
		report(config.Pattern.String(), slices.Sorted(slices.Values(tenantFiles))...)
	}
	return reasons
}

// lockoutReason describes the worst lockout of a source, and counts the others.
func lockoutReason(config *settings.Config, source string, found []*appfile.Lockout) health.Reason {
	kind := health.LockoutPossible
	worst := found[0]
	if i := slices.IndexFunc(found, func(l *appfile.Lockout) bool { return l.Blocking != "" }); i >= 0 {
		kind = health.GroupLockedOut
		worst = found[i]
	}

	detail := worst.Detail()
	if others := int64(len(found) - 1); others > 0 {
		detail += "; " + human.Count(others, "more file is", "more files are") + " at risk"
	}
	stage := health.Stage(health.SourceStage, config.Redact(source))
	return kind.Reason(stage, human.Printable(config.Redact(detail)), human.Printable(config.Redact(worst.Advice(config.Dir))))
}
