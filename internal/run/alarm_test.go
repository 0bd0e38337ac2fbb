package run

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/health"
	"outlog/internal/health/notify"
	"outlog/internal/health/rules"
	"outlog/node"
)

func TestAlarmQuotesNoResponse(t *testing.T) {
	t.Parallel()
	const address = "ada@example.com"
	crm := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, address+" exists already", http.StatusConflict)
	}))
	t.Cleanup(crm.Close)
	a := newApp(t)
	a.emit("1", "SignedUp", "1")
	s := launch(t, a.config("deliver: { crm: { webhook: "+crm.URL+", attempts: 1 } }\n"))
	reasons := []node.Reason{s.awaitSymptom(health.SymptomDeadEvent)}
	require.Contains(t, health.ResponseOf(reasons[0]), address)

	alarm := notify.Compose(s.node.Store(), health.Message{Kind: rules.Alarm, News: reasons}, reasons, "")

	require.Contains(t, alarm.Text, "409")
	require.NotContains(t, alarm.Text, "exists already")
}
