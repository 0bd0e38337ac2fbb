package deliver

import (
	"testing"

	"outlog/internal/dev/testkit"
)

func TestMain(m *testing.M) {
	testkit.Overlap()
	m.Run()
}
