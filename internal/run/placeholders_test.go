package run

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/check"
)

func TestCheckAndReloadTryPlaceholders(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ name, path, more, want string }{
		{name: "a slash", path: "{aggregate_id}", want: "aggregate_id contains a slash"},
		{name: "a missing field", path: "{payload.team}", want: "the event has no payload.team"},
		{name: "an encoded slash", path: "{aggregate_id}", more: ", slashes: encode"},
		{name: "an event that when skips", path: "{aggregate_id}", more: ", when: .payload.user == 2"},
		{name: "an event of another type", path: "{aggregate_id}", more: ", types: OrderPaid"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := newApp(t)
			a.emit("hunter/2", "OrderPlaced", `{"user": 1}`)
			a.emit("7", "OrderPaid", `{"user": 2}`)
			const existing = "deliver:\n  reports: { pull: true }\n"
			once(t, a.config(existing))
			s := launch(t, a.config(existing))
			next := a.config(existing + "  api: { webhook: '" + newReceiver(t).url + "/" + tc.path + "'" + tc.more + " }\n")

			report, err := check.Config(t.Context(), next.Config)
			require.NoError(t, err)
			result, err := s.Reload(t.Context(), func() (*Config, error) { return next, nil })
			require.NoError(t, err)

			for _, warnings := range [][]string{report.Warnings, result.Warnings} {
				text := strings.Join(warnings, "\n")
				require.Equal(t, tc.want != "", strings.Contains(text, "deliver.api: a recent event would be dead"), text)
				require.Contains(t, text, tc.want)
				require.NotContains(t, text, "hunter")
			}
		})
	}
}
