package terminal

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestLinesAreTruncated: lines become as wide as the terminal, whatever pieces they come in.
func TestLinesAreTruncated(t *testing.T) {
	var out bytes.Buffer
	c := &lineWriter{w: &out, width: 5}
	for _, piece := range []string{"12345\n", "12", "3456\nab", "\n", "größer\n"} {
		_, err := fmt.Fprint(c, piece)
		require.NoError(t, err)
	}
	require.Equal(t, "12345\n1234…\nab\ngröß…\n", out.String())
}

// TestAlarm: a line in trouble is red on a terminal, and bare anywhere else.
func TestAlarm(t *testing.T) {
	for colour, want := range map[bool]string{true: "\x1b[31mgr…\x1b[0m\nok\n", false: "gr…\nok\n"} {
		var out bytes.Buffer
		_, err := fmt.Fprint(&lineWriter{w: &out, width: 3, usesColour: colour}, "größer"+Alarm+"\nok\n")
		require.NoError(t, err)
		require.Equal(t, want, out.String())
	}
	require.False(t, Colorize(&bytes.Buffer{}).(*lineWriter).usesColour)
	require.Nil(t, NewScreen(&bytes.Buffer{}))
	require.Equal(t, "\x1b[Ha\x1b[K\nb\x1b[K\n\x1b[J", overwriteSequence("a\nb\n"))
}

// TestNoBarsInPipes: only a terminal gets progress bars.
func TestNoBarsInPipes(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	for _, p := range []Progress{NewProgress(w, 2, "orders"), NewByteProgress(w, 2, "copying"), NewSpinner(w, "checking")} {
		p.Describe("on it")
		p.Add()
		p.Set(2)
		p.Finish()
	}
	require.NoError(t, w.Close())
	text, err := io.ReadAll(r)
	require.NoError(t, err)
	require.Empty(t, text)
}

func TestJSONTimesAreInUTC(t *testing.T) {
	var out strings.Builder
	require.NoError(t, WriteJSON(&out, time.Date(2026, 3, 1, 13, 0, 0, 0, time.FixedZone("CET", 3600))))
	require.JSONEq(t, `"2026-03-01T12:00:00Z"`, out.String())
}
