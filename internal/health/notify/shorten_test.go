package notify

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
)

func TestTruncateLeavesNoPartOfACommand(t *testing.T) {
	const text = "use `outlog retry --target crm2` now"
	require.Equal(t, "use …", truncate(text, strings.Index(text, "2")))
	require.Equal(t, "use `outlog retry --target crm2` …", truncate(text, strings.Index(text, "now")))
}

func TestMessageTimesAreInUTC(t *testing.T) {
	since := time.Date(2026, 3, 1, 13, 0, 0, 0, time.FixedZone("CET", 3600))
	msg := Message{Health: []node.Reason{{Since: &since}}}
	require.Contains(t, string(msg.document().JSON), `"since":"2026-03-01T12:00:00Z"`)
}
