package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/human"
	"outlog/internal/run/appfile"
	"outlog/internal/run/capture"
)

// printCaptureSettings writes an outlog.yaml that captures the tables of a file. The option
// Trim opens the file without claiming it, so this also works while the service runs.
func printCaptureSettings(ctx context.Context, path string, w io.Writer) error {
	file, err := appfile.New(appfile.Options{Path: path, Trim: true})
	if err != nil {
		return err
	}
	reader := file.Reader()
	tables, err := capture.Candidates(ctx, reader)
	if err = errors.Join(err, reader.Close()); err != nil {
		return err
	}
	if len(tables) == 0 {
		return fmt.Errorf("%s has no tables; start the application first, or check the path", path)
	}

	var b strings.Builder
	fmt.Fprintf(&b, "# This list is a guess from names, and needs your review: it may still include secrets.\n"+
		"# Keep only the tables and columns that you need: each row is copied, and\n"+
		"# each column is sent to every target.\n"+
		"database: %s\ncapture:\n", quoteYAML(strings.ReplaceAll(path, "${", "$${")))
	for _, t := range tables {
		writeCandidate(&b, t)
	}
	b.WriteString("# deliver:\n#   hook: { webhook: \"http://localhost:3000/hook\" }\n")
	_, err = io.WriteString(w, b.String())
	return err
}

// writeCandidate writes the settings of one table. Tables and columns that look secret are
// commented out, so that they are not captured by default.
func writeCandidate(b *strings.Builder, table capture.Candidate) {
	name := quoteYAML(table.Name)
	if table.Problem != "" {
		fmt.Fprintf(b, "  # %s cannot be captured: it %s\n", name, human.Printable(table.Problem))
		return
	}

	note := human.Number(table.Rows) + " rows"
	if table.Rows == 1 {
		note = "1 row"
	}

	// Each case except the default is a reason to comment out the whole table.
	commentPrefix := "# "
	isSecret := func(column string) bool { return slices.Contains(table.SecretColumns, column) }
	switch {
	case slices.ContainsFunc(table.Key, isSecret):
		note += "; its key looks secret, and is part of every event"
	case capture.LooksSecret(table.Name):
		note += "; looks secret"
	case strings.EqualFold(table.Name, intakestate.DefaultTable):
		note += "; an outbox table needs no capture"
	case capture.Spec{Table: table.Name}.CheckName() != nil:
		note += "; its events need another name, with the key as"
	default:
		commentPrefix = ""
	}

	fmt.Fprintf(b, "  %s%s: # %s\n", commentPrefix, name, note)
	if table.NeedsKeySetting {
		var key []string
		for _, column := range table.Key {
			key = append(key, quoteYAML(column))
		}
		fmt.Fprintf(b, "  %s  key: [%s] # one of several unique indexes\n", commentPrefix, strings.Join(key, ", "))
	}

	fmt.Fprintf(b, "  %s  columns:\n", commentPrefix)
	for _, column := range table.Key {
		fmt.Fprintf(b, "  %s    - %s\n", commentPrefix, quoteYAML(column))
	}
	for _, column := range table.Columns {
		if isSecret(column) {
			fmt.Fprintf(b, "  %s    # - %s # looks secret\n", commentPrefix, quoteYAML(column))
		} else {
			fmt.Fprintf(b, "  %s    - %s\n", commentPrefix, quoteYAML(column))
		}
	}
}

// plainText matches what YAML reads as the same text without quotes.
var plainText = regexp.MustCompile(`^[A-Za-z_/][\w./-]*$`)

// quoteYAML puts quotes around a string if YAML would otherwise misread it.
func quoteYAML(s string) string {
	isKeyword := slices.Contains([]string{"null", "true", "false", "yes", "no", "on", "off"}, strings.ToLower(s))
	if plainText.MatchString(s) && !isKeyword {
		return s
	}
	return strconv.Quote(s) // YAML supports all of Go's escapes.
}
