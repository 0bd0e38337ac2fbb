package check

import (
	"context"
	"maps"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/service/settings"
	"outlog/internal/source/intake"
	"outlog/store"
)

// checkTenants adds a source report for the pattern, and one for each tenant. A problem with a
// tenant is only a warning, because it does not prevent a start. db is nil before the first start.
func (r *Report) checkTenants(ctx context.Context, c *settings.Config, db *store.DB) (err error) {
	if c.Pattern == nil {
		return nil
	}

	var known []intake.Tenant
	if db != nil {
		if known, err = intake.ListTenants(ctx, db); err != nil {
			return err
		}
	}

	files, err := c.TenantFiles()
	if err != nil {
		r.Warnings = append(r.Warnings, "some tenants may not be found: "+err.Error())
	}
	if err := c.Pattern.CheckFolder(); err != nil {
		r.Warnings = append(r.Warnings, err.Error()+"; outlog waits for it")
	}
	r.Sources = append(r.Sources, SourceReport{
		Path:  c.Pattern.String(),
		State: "matches " + human.Count(int64(len(files)), "file", "files") + "; others are read when they appear",
	})

	// Missing tenants and held copies are described from the log. All other files are read.
	reports := map[string]SourceReport{}
	for _, t := range known {
		hasFile := files[t.Name] != ""
		if !hasFile && t.State == intake.Following {
			t.State = intake.Missing
		}
		isMissing := t.State == intake.Missing && !hasFile
		isHeldCopy := t.State == intake.Copy && hasFile
		if isMissing || isHeldCopy {
			reports[t.Name] = SourceReport{Path: t.File, State: t.Note()}
		}
	}

	usable := map[string]bool{}
	for name, path := range files {
		if _, held := reports[name]; !held {
			reports[name], usable[name] = checkSource(ctx, c, path)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(reports)) {
		s := reports[name]
		s.Tenant = name
		r.Sources = append(r.Sources, s)
		if !usable[name] {
			r.Warnings = append(r.Warnings, "tenant "+name+" is not read: "+s.State)
		}
	}
	return nil
}
