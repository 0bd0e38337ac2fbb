package health

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/private"
)

func TestVerdictOfATargetDuringAStorageProblem(t *testing.T) {
	fullDisk := Disk{Free: 0, Total: 1 << 30}
	cases := []struct {
		name     string
		facts    Facts
		isPaused bool
		want     string
	}{
		{name: "full disk", facts: Facts{Disk: fullDisk}, want: Blocked},
		{name: "full disk of outlog run", facts: Facts{Disk: Disk{Total: 1 << 30, BudgetExhausted: "0 MiB left"}}, want: Blocked},
		{name: "failing writes", facts: Facts{Database: Database{WriteError: errors.New("I/O error")}}, want: Blocked},
		{name: "paused on a full disk", facts: Facts{Disk: fullDisk}, isPaused: true, want: Paused},
		{name: "only imports have stopped", facts: Facts{Disk: Disk{BudgetExhausted: "60 MiB left"}}, want: Healthy},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			c.facts.Consumers = []ConsumerFacts{{
				Consumer: Consumer{Name: "crm", Paused: c.isPaused},
				Live:     &consumer.Status{Engine: private.ConsumerStatus{ActiveSince: ago(time.Hour)}},
			}}

			reasons := reasonsAfter(time.Minute, c.facts)

			require.Equal(t, c.want, ConsumerVerdict(reasons, "crm").State)
			require.Len(t, NeedingAttention(reasons), 1, "one cause gives one alarm")
		})
	}
}
