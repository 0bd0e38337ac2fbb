package check

import (
	"context"
	"maps"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/store"
)

// checkTenants adds a source report for the glob in `database`, and one for each tenant's file. A
// problem with a tenant is only a warning, because it does not prevent a start. db is nil before
// the first start.
func (r *Report) checkTenants(ctx context.Context, config *settings.Config, db *store.Engine) (err error) {
	if config.Pattern == nil {
		return nil
	}

	var storedTenants []intake.Tenant
	if db != nil {
		if storedTenants, err = intake.ListTenants(ctx, db); err != nil {
			return err
		}
	}

	files, err := config.TenantFiles()
	if err != nil {
		r.Warnings = append(r.Warnings, "some tenants may not be found: "+err.Error())
	}
	if err := config.Pattern.CheckFolder(); err != nil {
		r.Warnings = append(r.Warnings, err.Error()+"; outlog waits for it")
	}
	r.Sources = append(r.Sources, SourceReport{
		Path:  config.Pattern.String(),
		State: "matches " + human.Count(int64(len(files)), "file", "files") + "; others are read when they appear",
	})

	// Two kinds of tenant are described from the log: those whose file is gone, and those whose
	// file is not imported because it is a copy of another tenant's.
	reports := map[string]SourceReport{}
	for _, tenant := range storedTenants {
		hasFile := files[tenant.Name] != ""
		if !hasFile && tenant.State == intake.Following {
			tenant.State = intake.Missing // The service has not noticed the loss yet.
		}
		isMissing := tenant.State == intake.Missing && !hasFile
		isCopy := tenant.State == intake.Copy && hasFile
		if isMissing || isCopy {
			reports[tenant.Name] = SourceReport{Path: tenant.File, State: tenant.Note()}
		}
	}

	// Read all other files. The tenants above do not count as usable.
	usable := map[string]bool{}
	for name, path := range files {
		if _, isDescribed := reports[name]; !isDescribed {
			reports[name], usable[name] = checkSource(ctx, config, path)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(reports)) {
		source := reports[name]
		source.Tenant = name
		r.Sources = append(r.Sources, source)
		if !usable[name] {
			r.Warnings = append(r.Warnings, "tenant "+name+" is not read: "+source.State)
		}
	}
	return nil
}
