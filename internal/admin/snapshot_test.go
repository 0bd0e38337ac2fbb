package admin_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
)

func TestPausedCopyIsNotCalledStalled(t *testing.T) {
	status := admin.Status{Consumers: []health.Consumer{
		{Name: "crm", Paused: true, PausedBy: parked.ByCopy},
	}}
	reason := health.CopyWithOriginal.Reason(health.ConsumerComponent("crm"), "crm was paused", "`outlog resume crm`")

	rows := status.WithHealth([]health.Reason{reason}).Rows()

	crm := rows[len(rows)-1] // The relay comes first.
	require.Equal(t, health.Paused, crm.Verdict.State)
	require.Equal(t, health.Critical, crm.Verdict.Level)
}
