package private

import (
	"os"
	"path/filepath"
	"strings"
)

// UpgradeCopyInfix follows the database's name in the name of its copy from before a migration.
const UpgradeCopyInfix = ".before-migration-"

// UpgradeCopies returns the paths of a database's copies from before migrations. They serve only for advice, so it
// returns none if the folder cannot be read.
func UpgradeCopies(database string) (paths []string) {
	folder := filepath.Dir(database)
	entries, _ := os.ReadDir(folder)
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), filepath.Base(database)+UpgradeCopyInfix) {
			paths = append(paths, filepath.Join(folder, entry.Name()))
		}
	}
	return paths
}
