package scheduled

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNameOfTheMachinesZone(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)

	require.Equal(t, "Europe/Berlin", nameByLink(berlin, "../usr/share/zoneinfo/Europe/Berlin", 2027))
	require.Equal(t, "CET/CEST", nameByLink(berlin, "/usr/share/zoneinfo/Etc/UTC", 2027), "another file is mounted over the link's")
	require.Equal(t, "CET/CEST", nameByLink(berlin, "", 2027))
	require.Equal(t, "UTC", nameByLink(time.UTC, "", 2027))
	require.NotEqual(t, unnamedLocal, zoneName(time.Local))
}
