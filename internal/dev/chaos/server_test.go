package chaos

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLongCrashReportKeepsItsCause(t *testing.T) {
	var output tailBuffer
	fmt.Fprint(&output, strings.Repeat("a warning\n", 2000))
	fmt.Fprintln(&output, "fatal error: out of memory")
	fmt.Fprint(&output, strings.Repeat("a goroutine\n", 2000))

	require.True(t, strings.HasPrefix(output.String(), "fatal error: out of memory\na goroutine"))
	require.LessOrEqual(t, len(output.String()), tailBufferSize)
}
