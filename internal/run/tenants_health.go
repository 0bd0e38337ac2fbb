package run

import (
	"outlog/internal/health"
	"outlog/internal/run/intake"
)

// ShownTenant is a tenant as operators see it.
type ShownTenant struct {
	intake.Tenant
	Reason string `json:"reason,omitempty"` // why its file is not read
}

// TenantsWithHealth marks the tenants whose files the running service cannot read as failing.
// redact must hide variables in a path as the service does, so that the paths match the reasons.
func TenantsWithHealth(stored []intake.Tenant, reasons []health.Reason, redact func(string) string) []ShownTenant {
	readErrors := map[string]string{}
	for _, r := range reasons {
		if r.Symptom == health.SymptomFileNotRead {
			readErrors[r.Component] = r.Detail
		}
	}

	tenants := make([]ShownTenant, len(stored))
	for i, tenant := range stored {
		tenant.File = redact(tenant.File)
		tenants[i] = ShownTenant{Tenant: tenant, Reason: tenant.Note()}
		if detail, ok := readErrors[health.Stage(health.SourceStage, tenant.File)]; ok {
			tenants[i].State, tenants[i].Reason = intake.Failing, detail
		}
	}
	return tenants
}
