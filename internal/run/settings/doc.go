// Package settings holds the table of all settings of `outlog run` and `outlog serve`, and
// everything that is derived from it: the YAML parser, the flags and variables, the JSON
// Schema, the output of `outlog config`, the check before a reload, and docs/reference/settings.md.
//
// Load works in three steps. It parses the file into a tree of unconverted texts (yaml.go),
// indexes those texts by key and overrides them with variables and flags (load.go), and decodes
// each text into the field that its row names (decode.go).
//
// To add a setting, add a field and a row to table.go (for a target: a row to
// table_targets.go), and use the field. Then run `go test ./internal/run/settings -update`,
// which rewrites docs/reference/settings.md.
//
// # Invariants, each with its test
//
//  1. A flag overrides a variable, which overrides the file (TestPrecedence).
//  2. A value is read as it was typed, or refused with file, line and column
//     (TestValuesKeepTheirSpelling, TestConfigErrors).
//  3. The file holds no secrets, and no error or listing shows one (TestSecretsStayHidden).
//  4. The schema accepts every file that the parser accepts (TestSchema).
package settings
