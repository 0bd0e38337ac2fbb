package repo

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestPackagedManualHasWhatItLinksTo checks that each relative link of the manual also works in a release's
// archives and packages, which lack the rest of the repository.
func TestPackagedManualHasWhatItLinksTo(t *testing.T) {
	const listFile = "internal/dev/release/files/manual.txt"
	list, err := os.ReadFile(listFile)
	require.NoError(t, err)
	entries := strings.Fields(string(list))
	for _, entry := range entries {
		_, err := os.Stat(entry)
		require.NoError(t, err, "%s lists it", listFile)
	}
	isPackaged := func(name string) bool {
		return slices.ContainsFunc(entries, func(entry string) bool { return name == entry || strings.HasPrefix(name, entry+"/") })
	}

	codeBlock := regexp.MustCompile("(?s)```.*?```")
	relativeLink := regexp.MustCompile(`\]\(([^)#:]+)(?:#[^)]*)?\)`)
	for page, text := range documents(t) {
		page = filepath.ToSlash(page)
		if !isPackaged(page) {
			continue
		}
		for _, link := range relativeLink.FindAllStringSubmatch(codeBlock.ReplaceAllString(text, ""), -1) {
			target := path.Join(path.Dir(page), link[1])
			if target != "README.md" { // Each release has it too.
				assert.True(t, isPackaged(target), "%s links to %s, which releases lack; move the fact into docs/, or add the file to %s", page, target, listFile)
			}
		}
	}
}
