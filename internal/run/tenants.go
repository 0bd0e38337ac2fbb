package run

import (
	"cmp"
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/deliver"
	"outlog/internal/health"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/node"
)

// resolvePattern sets Pattern if an item of `database` is a glob. Each file that matches the glob
// is a tenant.
func (c *Config) resolvePattern() error {
	for _, path := range c.Databases {
		pattern := appfile.ParsePattern(path)
		switch {
		case pattern == nil:
			c.warnOfLiteralStar(path)
		case c.Pattern != nil:
			return c.Errorf("database", "there are two patterns, whose tenants could have the same name; "+
				"write one that matches all files, such as */*.db")
		case c.Dir == "":
			return c.Errorf("database",
				"a pattern requires dir (--dir), because no single file can give the data directory its name")
		case pattern.Within(c.Dir):
			return c.Errorf("database",
				"the pattern is inside the data directory, whose files never match; set dir to a folder of its own")
		case strings.Contains(path, "**"):
			return c.Errorf("database",
				"** is not supported; write one * for each level of folders, as in tenants/*/app.db")
		default:
			c.Pattern = pattern
		}
	}

	for i := range c.Targets {
		c.Targets[i].MultiTenant = c.Pattern != nil
	}
	return nil
}

// warnOfLiteralStar warns of an existing file whose name contains a *. A mistyped command easily
// creates such a file, and its name is then no longer treated as a pattern.
func (c *Config) warnOfLiteralStar(path string) {
	if strings.Contains(filepath.Base(path), "*") {
		c.warnf("database",
			"a file has the name %s, so only that file is read; if this is meant as a pattern, remove the file", path)
	}
}

// tenantFolder implements intake.Folder for the files that match a configuration's pattern.
type tenantFolder struct {
	config *settings.Config
	log    *slog.Logger
	opened *appFileIndex
}

func (f tenantFolder) Files() (map[string]string, error) { return f.config.TenantFiles() }
func (f tenantFolder) Open(path string) (intake.Source, error) {
	file, err := f.config.NewSource(path, f.log)
	if err != nil {
		return nil, err
	}

	f.opened.add(file)
	return file, nil
}

// Capacity returns how many tenants' files can be open at once, after reserving file descriptors
// for the targets' connections.
func (f tenantFolder) Capacity() int {
	connections := 0
	for _, t := range f.config.Targets {
		if !t.Describe().IsPull {
			connections += cmp.Or(t.Concurrency, deliver.DefaultConcurrency)
		}
	}
	return appfile.Capacity(connections)
}

// beginTenants gives an intake to each file that the pattern matches, if there is a pattern.
func (r *Runner) beginTenants(ctx context.Context) error {
	if r.tenants == nil {
		return nil
	}
	return r.tenants.Begin(ctx)
}

// allIntakes returns the intakes of the listed files and of the current tenants.
func (r *Runner) allIntakes() []*intake.Intake {
	if r.tenants == nil {
		return r.intakes
	}
	return slices.Concat(r.intakes, r.tenants.Intakes())
}

// reportTenants adds the problems of the pattern and of its tenants to a health report.
func (r *Runner) reportTenants(ctx context.Context, report *health.Report) error {
	if r.tenants == nil {
		return nil
	}

	// After an error, the reasons about the folder are still valid.
	reasons, err := r.tenantReasons(ctx)
	report.Add(reasons...)
	hasScanned, _ := r.tenants.LastScan()
	if hasScanned && len(reasons) == 0 { // A missing folder or tenant would already explain why no file is read.
		r.reportEmptyPattern(report)
	}
	if err != nil {
		return err
	}

	if hasScanned {
		return nil
	}

	// Before the first scan of the folder, the health of all tenants is unknown.
	config := r.currentConfig()
	report.MarkUnchecked(config.sourceStage(config.Pattern.String()))
	storedTenants, err := intake.ListTenants(ctx, r.node.Store())
	for _, t := range storedTenants {
		report.MarkUnchecked(config.sourceStage(t.File))
	}
	return err
}

// reportEmptyPattern adds a note to a health report if the glob in `database` has matched no file.
func (r *Runner) reportEmptyPattern(report *health.Report) {
	if len(r.tenants.Intakes()) > 0 {
		return
	}

	config := r.currentConfig()
	report.Add(health.FileExpected.Reason(config.sourceStage(config.Pattern.String()),
		"no file matches the pattern yet",
		"files are read as soon as they appear; "+
			"if there are some already, correct database in the configuration, and restart"))
}

// tenantReasons reports a folder that is missing or cannot be scanned, and each tenant that needs
// an operator.
func (r *Runner) tenantReasons(ctx context.Context) (reasons []node.Reason, err error) {
	config := r.currentConfig()
	patternStage := config.sourceStage(config.Pattern.String())
	if _, scanErr := r.tenants.LastScan(); scanErr != nil {
		reasons = append(reasons, health.TenantsNotRead.Reason(patternStage, scanErr.Error(),
			"rows wait in their files until the cause is fixed"))
	}

	// A missing folder is reported like a missing file.
	if err := config.Pattern.CheckFolder(); err != nil {
		isExpected := r.opts.Application != nil
		folder := sourceHealth{
			stage: patternStage,
			Status: intake.Status{
				State:    intake.Waiting,
				Reason:   err.Error(),
				Since:    r.includeEarlierWait(isExpected, r.tenants.LastMatch()),
				Expected: isExpected,
			},
		}
		reasons = append(reasons, folder.notImportingReasons()...)
	}

	tenants, err := intake.TenantsNeedingOperator(ctx, r.node.Store())
	for _, tenant := range tenants {
		reasons = append(reasons, tenantReason(config.sourceStage(tenant.File), tenant))
	}
	return config.redactReasons(reasons), err
}

// tenantReason returns the health reason for a tenant that is not imported: its file is missing, is
// another tenant's file under a new name (MovedAside), or is a copy of another tenant's file.
func tenantReason(stage string, tenant intake.Tenant) node.Reason {
	nameArg := human.ShellQuote(tenant.Name)
	if strings.HasPrefix(tenant.Name, "-") {
		nameArg = "-- " + nameArg // The command would otherwise parse the name as a flag.
	}

	switch {
	case tenant.State == intake.Copy && tenant.MovedAside:
		return health.TenantCopied.Reason(stage, human.Printable(tenant.Note()),
			"move it out of the pattern, or give its name a leading dot; "+
				"if the tenant was renamed, `outlog tenants accept "+nameArg+"` continues with it")
	case tenant.State == intake.Missing:
		return health.TenantMissing.ReasonSince(stage, tenant.MissingSince, tenant.Note(),
			"put the file or the pattern back, "+
				"or confirm that the tenant has left with `outlog tenants remove "+nameArg+"`")
	default:
		return health.TenantCopied.Reason(stage, human.Printable(tenant.Note()),
			"move a backup out of the pattern, and undo a mistaken rename or overwrite; "+
				"for a real tenant, delete the rows that came from the other file from its outbox table; "+
				"`outlog tenants accept "+nameArg+"` sends those again with new ids, unless the other file is missing")
	}
}
