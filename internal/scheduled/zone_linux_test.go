package scheduled_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/scheduled"
	"outlog/schedule"
)

// A process loads its local zone once, so each case runs in a child.
func TestLocalZoneMustBeLoaded(t *testing.T) {
	const childVariable = "SCHEDULED_TEST_CHILD"

	if os.Getenv(childVariable) != "" {
		scheduled.Check([]schedule.Options{{Name: "fines", Cron: "@daily", Location: time.Local}}, func(field, _, reason string) {
			t.Log(field, reason)
		})
		return
	}

	for zone, wantRefused := range map[string]bool{"Europe/Berlinn": true, "CET-1CEST": true, "UTC": false, "UTC0": false, "": false} {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), childVariable+"=1", "TZ="+zone)
		output, err := child.CombinedOutput()

		require.NoError(t, err, "%s", output)
		require.Equal(t, wantRefused, strings.Contains(string(output), "cannot be loaded"), "TZ=%s", zone)
	}
}
