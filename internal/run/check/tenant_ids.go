package check

import (
	"strings"

	"outlog/internal/base/typepattern"
	"outlog/internal/deliver"
	"outlog/internal/health"
)

// maxTenantTrials limits the events that are searched for a tenant, for each target.
const maxTenantTrials = 1000

// checkTenantIDs warns of each target with tenant_concurrency whose latest events all belong to no tenant.
func checkTenantIDs(targets []deliver.Spec, samples []eventSample) (warnings []string) {
	for _, target := range targets {
		if target.TenantConcurrency > 0 && lacksTenants(target, samples) {
			warnings = append(warnings, health.NoTenantIDsWarning("deliver."+target.Name+".tenant_concurrency"))
		}
	}
	return warnings
}

// lacksTenants reports whether a target has events, and none of their aggregate ids has a colon.
func lacksTenants(target deliver.Spec, samples []eventSample) bool {
	tried := 0
	for _, events := range samples {
		triedBefore := tried
		for e := range events(typepattern.Matcher(target.Types...)) {
			if strings.Contains(e.AggregateID, ":") {
				return false
			}
			if tried++; tried-triedBefore >= maxTenantTrials {
				break
			}
		}
	}
	return tried > 0
}
