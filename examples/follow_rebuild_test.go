package examples

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestSiteKeepsItsPricesDuringARebuild(t *testing.T) {
	skipUnlessWorks(t, "python3", "-c", "import sqlite3")
	cmd := exec.CommandContext(testkit.Limited(t), "python3", "-B", "-m", "unittest", "test_follow")
	cmd.Dir = "fleet"
	cmd.Env = append(os.Environ(), fmt.Sprint("SEED=", testkit.Seed(t)))

	output, err := cmd.CombinedOutput()

	require.NoError(t, err, "%s", output)
}
