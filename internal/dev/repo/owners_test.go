package repo

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOnlyItsImportLinksParquet: a program gets the Parquet library only by importing outlog/node/parquet.
func TestOnlyItsImportLinksParquet(t *testing.T) {
	isParquetLibrary := func(path string) bool { return strings.HasPrefix(path, "github.com/parquet-go/") }

	var linkers []string
	for _, p := range listPackages(t) {
		folder, _ := name(p.ImportPath)
		if !strings.HasPrefix(folder, "internal/dev/") && slices.ContainsFunc(p.Deps, isParquetLibrary) {
			linkers = append(linkers, folder)
		}
	}
	require.ElementsMatch(t, []string{"", "internal/run/standalone", "node/parquet"}, linkers)
}

// timerOwners are the packages that own outlog_timers: outbox stores the timers, and the other reads and changes them.
var timerOwners = []string{"outbox", "internal/engine/timers"}

// mayNameTimers gives the reason why each of these files or packages names outlog_timers itself.
var mayNameTimers = map[string]string{
	"internal/base/damage":                     "it verifies the checksums, and lies below both owners",
	"internal/engine/consumerstate/outcome.go": "it joins a timer to an event's outcome in one query",
	"internal/engine/delivery":                 "it joins the timers to the state of deliveries, and pins their indexes",
	"internal/engine/parked":                   "a parked reminder waits for its timer, in the same statement",
	"internal/engine/pruning/timers.go":        "it deletes cancelled timers, and keeps their ids",
	"internal/cli/restore/delayed.go":          "it reads backups of any schema, which are not migrated",
	"internal/run/intake/evidence.go":          "it joins an imported row to the state of its timer",
	"internal/run/intake/ledger.go":            "it decides by a timer's state in the statements that record rows",
}

func TestTimersHaveAnOwner(t *testing.T) {
	users := map[string]bool{}
	for _, p := range listPackages(t) {
		folder, _ := name(p.ImportPath)
		if slices.Contains(timerOwners, folder) || isExample(folder) || strings.HasPrefix(folder, "internal/dev") {
			continue
		}

		files, err := filepath.Glob(filepath.Join(folder, "*.go"))
		require.NoError(t, err)
		for _, file := range files {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			if strings.HasSuffix(file, "_test.go") || !strings.Contains(string(text), "outlog_timers") {
				continue
			}

			if mayNameTimers[folder] != "" {
				users[folder] = true
			} else {
				users[filepath.ToSlash(file)] = true
			}
		}
	}

	require.ElementsMatch(t, slices.Collect(maps.Keys(mayNameTimers)), slices.Collect(maps.Keys(users)),
		"ask internal/engine/timers, or remove an exception that is no longer needed")
}
