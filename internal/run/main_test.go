package run

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"outlog/internal/dev/testkit"
)

var exhaustive = flag.Bool("exhaustive", false, "damage every block of a log, and cut the power at many moments")

func TestMain(m *testing.M) {
	if role := os.Getenv(powerRole); role != "" {
		if err := powerRoles[role](os.Args[1]); err != nil {
			fmt.Fprintln(os.Stderr, role+":", err)
			os.Exit(3)
		}
		return
	}
	if os.Getenv(clockRole) != "" {
		if err := serveWithClock(os.Args[1], os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(3)
		}
		return
	}
	testkit.Overlap()
	m.Run()
}
