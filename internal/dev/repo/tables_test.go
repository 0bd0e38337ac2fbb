package repo

import (
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// tableUsers lists the packages whose SQL may name each table of the library. Any other package asks one of them, so
// that a change of a table has few places. The examples and internal/dev stand for users' programs, and do not count.
var tableUsers = map[string][]string{
	"outlog_aggregates": {
		"internal/admin", "internal/engine/consumerstate", "internal/engine/delivery",
		"internal/maintenance/retention", "mirror", "outbox", "store",
	},
	"outlog_attempts": { // They write the history, or show it to people. The model deletes it after each step.
		"internal/admin", "internal/engine/consumerstate", "internal/engine/parked", "internal/engine/delivery",
		"internal/health", "internal/maintenance/retention",
	},
	"outlog_consumers": {
		"internal/engine/consumerstate", "internal/engine/parked", "internal/engine/delivery", "outbox",
	},
	"outlog_corrections":       {"internal/engine/consumerstate", "internal/engine/parked"},
	"outlog_delivery_requests": {"internal/engine/consumerstate", "internal/engine/parked", "outbox"},
	"outlog_cancellations":     {"internal/engine/consumerstate", "internal/engine/parked", "internal/engine/delivery"},
	"outlog_discards":          {"internal/engine/consumerstate", "internal/engine/deploy", "internal/engine/parked", "internal/engine/delivery"},
	"outlog_incidents":         {"internal/health"},
	"outlog_starts":            {"internal/health"},
	"outlog_failing_tenants":   {"internal/engine/consumerstate", "internal/engine/parked"},
	"outlog_fields":            {"outbox"},
	"outlog_health":            {"internal/health", "ops"},
	"outlog_inbox": {
		"consumer", "internal/engine/consumerstate", "internal/engine/deploy", "internal/engine/parked",
		"internal/engine/delivery",
	},
	"outlog_late":    {"internal/engine/parked", "internal/engine/pruning", "internal/engine/delivery", "outbox"},
	"outlog_meta":    {"internal/base/logrow", "internal/engine/pruning", "outbox", "store"},
	"outlog_minutes": {"internal/engine/consumerstate", "internal/engine/parked"},
	"outlog_mirror":  {"consumer", "internal/base/relayrow", "internal/engine/consumerstate"},
	"outlog_parked": {
		"consumer", "internal/engine/consumerstate", "internal/engine/deploy", "internal/engine/parked",
		"internal/engine/pruning", "internal/engine/delivery", "internal/cli/restore", "node",
	},
	"outlog_progress": {
		"internal/engine/consumerstate", "internal/engine/parked", "internal/engine/delivery",
		"internal/maintenance/retention",
	},
	"outlog_pruned_ids":   {"internal/engine/pruning", "outbox"},
	"outlog_pruned_times": {"internal/maintenance/retention"},
	"outlog_pruned_types": {"consumer", "internal/engine/deploy"},
	"outlog_publications": {
		"internal/engine/parked", "internal/engine/pruning", "internal/health", "node", "outbox", "relay",
	},
	"outlog_receipts": {"internal/maintenance/retention", "outbox"},
	"outlog_relay": {
		"internal/admin", "internal/base/relayrow", "internal/cli", "internal/engine/consumerstate",
		"internal/engine/pruning", "internal/fleet", "internal/engine/delivery", "internal/health",
		"internal/maintenance/retention", "internal/run/intake", "mirror", "node", "ops", "outbox", "relay",
	},
	"outlog_requests": {
		"consumer", "internal/admin", "internal/engine/consumerstate", "internal/engine/parked",
		"internal/engine/delivery", "outbox",
	},
	"outlog_responses": {
		"internal/admin", "internal/engine/consumerstate", "internal/engine/parked", "internal/engine/delivery",
		"internal/maintenance/retention",
	},
	"outlog_routes":            {"internal/engine/consumerstate", "internal/engine/deploy"},
	"outlog_schedule_failures": {"internal/engine/delivery", "internal/scheduled"},
	"outlog_schedules":         {"internal/engine/consumerstate", "internal/engine/delivery", "internal/scheduled"},
	"outlog_secrets":           {"internal/deliver/webhook", "internal/cli/restore"},
	"outlog_site":              {"internal/base/relayrow"},
	"outlog_skips": {
		"internal/admin", "internal/engine/consumerstate", "internal/engine/deploy",
		"internal/engine/parked", "internal/engine/delivery", "mirror", "relay",
	},
	"outlog_steps": {
		"internal/engine/consumerstate", "internal/engine/deploy", "internal/engine/pruning",
		"internal/engine/delivery",
	},
	"outlog_stream":      {"internal/base/relayrow"},
	"outlog_subscriber":  {"internal/base/relayrow", "internal/engine/consumerstate", "relay"},
	"outlog_successions": {"internal/engine/parked"},
	"outlog_timers": {
		"internal/base/damage", "internal/engine/consumerstate", "internal/engine/parked", "internal/engine/pruning",
		"internal/engine/timers", "internal/engine/delivery", "internal/cli/restore", "internal/run/intake", "outbox",
	},
	"outlog_upstream_publications": {
		"internal/admin", "internal/fleet", "internal/health", "internal/maintenance/retention", "relay",
	},
}

// catalogueOfTables only lists the names of all tables.
const catalogueOfTables = "internal/engine/parked/own_tables.go"

func TestEachTableHasItsUsers(t *testing.T) {
	users := map[string][]string{}
	for _, p := range listPackages(t) {
		folder, _ := name(p.ImportPath)
		if isExample(folder) || strings.HasPrefix(folder, "internal/dev") {
			continue
		}
		for table := range namesInStrings(t, folder) {
			users[table] = append(users[table], folder)
		}
	}

	pattern, err := os.ReadFile("schema.sql")
	require.NoError(t, err)
	rest, err := os.ReadFile("store/schema.sql")
	require.NoError(t, err)
	tables := regexp.MustCompile(`(?m)^CREATE TABLE (outlog_\w+)`).FindAllStringSubmatch(string(pattern)+string(rest), -1)
	require.Len(t, tableUsers, len(tables))
	for _, match := range tables {
		table := match[1]
		assert.ElementsMatch(t, tableUsers[table], users[table], "the packages that name %s", table)
	}
}

// TestCentralTablesHaveFewUsers keeps the two tables that all layers need behind their owners' functions.
func TestCentralTablesHaveFewUsers(t *testing.T) {
	const maxUsers = 4

	require.LessOrEqual(t, len(tableUsers["outlog_consumers"]), maxUsers, "ask internal/engine/consumerstate instead")
	require.LessOrEqual(t, len(tableUsers["outlog_meta"]), maxUsers, "ask internal/base/logrow instead")
}

var ownName = regexp.MustCompile(`\boutlog_\w+`)

// namesInStrings returns the words with outlog's prefix in the string literals of a package, without its tests.
func namesInStrings(t *testing.T, folder string) map[string]bool {
	files, err := filepath.Glob(filepath.Join(folder, "*.go"))
	require.NoError(t, err)

	names := map[string]bool{}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") || filepath.ToSlash(file) == catalogueOfTables {
			continue
		}
		text, err := os.ReadFile(file)
		require.NoError(t, err)

		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(file, -1, len(text)), text, nil, 0)
		for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
			if kind != token.STRING {
				continue
			}
			for _, word := range ownName.FindAllString(literal, -1) {
				names[word] = true
			}
		}
	}
	return names
}
