package health

import (
	"bytes"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSymptomsAreHeadings checks that doctor sends its readers to each section of the troubleshooting page, and to no other.
func TestSymptomsAreHeadings(t *testing.T) {
	text, err := os.ReadFile("../../docs/reference/troubleshooting.md")
	require.NoError(t, err)
	text, _, _ = bytes.Cut(text, []byte("\n## Log lines\n"))

	var headings []string
	for _, m := range regexp.MustCompile(`(?m)^### (.*)$`).FindAllSubmatch(text, -1) {
		headings = append(headings, string(m[1]))
	}
	require.ElementsMatch(t, symptomsInManual, headings)
}

// symptoms returns the constants of symptoms.go.
func symptoms(t *testing.T) (list []string) {
	code, err := os.ReadFile("symptoms.go")
	require.NoError(t, err)
	for _, m := range regexp.MustCompile(`(?m)^\t\w+ += "(.*)"$`).FindAllSubmatch(code, -1) {
		list = append(list, string(m[1]))
	}
	require.Contains(t, list, SymptomDeadEvent)
	return list
}
