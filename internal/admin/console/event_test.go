package console

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
)

func TestDeepPayloadIsNotIndented(t *testing.T) {
	deepestIndented := strings.Repeat("[", maxIndentedDepth) + `"[[", 1e999` + strings.Repeat("]", maxIndentedDepth)
	require.Contains(t, formatUnescapedPayload(document.Body{Payload: []byte(deepestIndented)}), "\n")

	deeper := `{"n":1e999,"a":` + deepestIndented + `}`
	require.Equal(t, deeper, formatUnescapedPayload(document.Body{Payload: []byte(deeper)}))
}
