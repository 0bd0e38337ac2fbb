package admin

import (
	"outlog/internal/source/intake"
	"outlog/internal/upkeep/health"
)

// Tenant is a tenant as operators see it.
type Tenant struct {
	intake.Tenant
	Reason string `json:"reason,omitempty"` // why its file is not read
}

// TenantsWith completes the stored state of tenants with what only the running service knows: which
// files it cannot read. redact hides variables in a path, as the service does.
func TenantsWith(stored []intake.Tenant, reasons []health.Reason, redact func(string) string) []Tenant {
	unread := map[string]string{}
	for _, r := range reasons {
		if r.Symptom == health.Unread {
			unread[r.Component] = r.Detail
		}
	}
	tenants := make([]Tenant, len(stored))
	for i, t := range stored {
		t.File = redact(t.File)
		tenants[i] = Tenant{Tenant: t, Reason: t.Note()}
		if detail, ok := unread[health.Stage(health.SourceStage, t.File)]; ok {
			tenants[i].State, tenants[i].Reason = intake.Failing, detail
		}
	}
	return tenants
}
