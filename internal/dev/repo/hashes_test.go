package repo

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestHashesArePinned: a package that computes a hash has fixed examples of it, because a changed hash
// no longer matches what released versions have stored.
func TestHashesArePinned(t *testing.T) {
	importsHash := regexp.MustCompile(`"(crypto/(sha\d+|md5|hmac)|hash/(crc\d+|fnv|adler32))"`)
	storesNoHash := map[string]bool{
		"examples/saga":          true, // the outcomes of its demo
		"internal/admin/console": true, // the style sheet
		"internal/base/platform": true, // the offset of a lock
	}

	for _, file := range goFiles(t) {
		dir := path.Dir(filepath.ToSlash(file))
		if strings.HasSuffix(file, "_test.go") || strings.HasPrefix(dir, "internal/dev/") || storesNoHash[dir] {
			continue
		}

		source, err := os.ReadFile(file)
		require.NoError(t, err)
		if importsHash.Match(source) {
			assert.FileExists(t, path.Join(dir, "stored_hashes_test.go"), "%s computes a hash", file)
		}
	}
}
