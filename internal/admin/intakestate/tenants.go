package intakestate

import (
	"context"
	"maps"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// TenantHeader is the header that has the name of an event's tenant.
const TenantHeader = "tenant"

// WithTenant marks an event as a tenant's. It sets TenantHeader, and turns an aggregate id such as
// "7" into "acme:7". It changes nothing if tenant is "".
func WithTenant(event outbox.Event, tenant string) outbox.Event {
	if tenant == "" {
		return event
	}

	headers := map[string]string{}
	maps.Copy(headers, event.Headers)
	headers[TenantHeader] = tenant
	event.Headers = headers

	if event.AggregateID != "" {
		event.AggregateID = tenant + ":" + event.AggregateID
	}
	return event
}

// IsRemoved reports whether a name has belonged to a tenant, and belongs to none now.
func IsRemoved(ctx context.Context, db *store.Engine, name string) (bool, error) {
	reader := db.Reader()
	hasTable, err := parked.HasTable(ctx, reader, "intake_tenants")
	if err != nil {
		return false, err
	}
	if !hasTable {
		return false, nil
	}

	// The name must have records, of which none is still active (listed).
	const query = `
		SELECT 1
		FROM intake_tenants CROSS JOIN intake_sources ON id = source
		WHERE tenant = ?
		GROUP BY tenant
		HAVING NOT max(listed)`
	return store.Found(reader.QueryRowContext(ctx, query, name), new(int))
}
