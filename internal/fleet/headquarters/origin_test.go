package headquarters_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/fleet/headquarters"
)

func TestApplicationsOwnSiteHeaderIsNoOrigin(t *testing.T) {
	_, isFromSite := headquarters.OriginOf(map[string]string{"site": "berlin"})

	require.False(t, isFromSite)
}
