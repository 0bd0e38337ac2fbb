package process

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/settings"
)

func TestLogFormat(t *testing.T) {
	file, err := os.Create(t.TempDir() + "/log") // no terminal
	require.NoError(t, err)
	defer file.Close()
	NewLogger(file, &settings.Config{LogFormat: "auto"}, strings.Clone).Info("hello")
	line, err := os.ReadFile(file.Name())
	require.NoError(t, err)
	require.True(t, json.Valid(line), "%s", line)

	var out bytes.Buffer
	NewLogger(&out, &settings.Config{LogFormat: "text"}, strings.Clone).Info("hello")
	require.Contains(t, out.String(), "level=INFO msg=hello")
}

// TestDurationsAreShort: as people read them, in both forms of the log.
func TestDurationsAreShort(t *testing.T) {
	for d, want := range map[time.Duration]string{5719283012: "5.72s", time.Hour + time.Second + 7: "1h0m1s", 1234567: "1.23ms", 0: "0s", 30 * time.Second: "30s", -1500 * time.Millisecond: "-1.5s"} {
		for _, format := range []string{"text", "json"} {
			var out bytes.Buffer
			NewLogger(&out, &settings.Config{LogFormat: format}, strings.Clone).WithGroup("g").Info("resumed", "after", d)
			require.Regexp(t, `after"?[=:]"?`+want+`["}\s]`, out.String())
		}
	}
}
