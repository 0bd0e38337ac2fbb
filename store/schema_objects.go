package store

import (
	"context"
	"database/sql"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/pressly/goose/v3"
)

// Schema tools drop views and triggers that they do not know, and dropping a view also drops its
// triggers. Neither holds data, so Open recreates outlog's views and triggers. It takes their
// definitions from the migrations that have run.

// schemaObject is a view or a trigger.
type schemaObject struct{ name, definition string }

// restoreViewsAndTriggers recreates the missing views and triggers of outlog's own migration sets.
// It does not repair changed definitions, because a mirror has its own versions of some triggers.
func restoreViewsAndTriggers(ctx context.Context, db *sql.DB, opts Options) error {
	missing, err := findMissingObjects(ctx, db, opts)
	if err != nil {
		return err
	}

	for _, object := range missing {
		if _, err := db.ExecContext(ctx, object.definition); err != nil {
			return fmt.Errorf("restore %s, which another tool has dropped from %s: %w", object.name, opts.Path, err)
		}
		opts.Logger.Warn("a view or trigger of outlog was missing, and is restored; "+
			"`outlog verify` checks what was written without it", "name", object.name)
	}
	return nil
}

// findMissingObjects returns outlog's views and triggers that the database lacks, in creation order.
func findMissingObjects(ctx context.Context, db *sql.DB, opts Options) (missing []schemaObject, err error) {
	existingNames, err := All(ctx, db, scanColumn[string], `SELECT name FROM sqlite_schema`)
	if err != nil {
		return nil, fmt.Errorf("read schema: %w", err)
	}

	for _, set := range opts.migrationSets() {
		if !slices.Contains(ownMigrationTables, set.Table) {
			continue
		}

		applied, err := appliedVersions(ctx, db, set.Table)
		if err != nil {
			return nil, err
		}
		objects, err := set.objectsAt(slices.Max(applied))
		if err != nil {
			return nil, fmt.Errorf("migrations of %s: %w", set.Table, err)
		}

		for _, object := range objects {
			if !slices.Contains(existingNames, object.name) {
				missing = append(missing, object)
			}
		}
	}
	return missing, nil
}

// objectsAt returns the views and triggers that the set has at a version, in creation order.
func (m Migrations) objectsAt(version int64) (objects []schemaObject, err error) {
	files, err := m.files()
	if err != nil {
		return nil, err
	}

	// Glob sorts by name, which is also by version, because the numbers are padded with zeros.
	names, err := fs.Glob(files, "*.sql")
	if err != nil {
		return nil, err
	}

	for _, name := range names {
		fileVersion, err := goose.NumericComponent(name)
		if err != nil {
			return nil, err
		}
		if fileVersion > version {
			break
		}

		text, err := fs.ReadFile(files, name)
		if err != nil {
			return nil, err
		}
		upSection, _, _ := strings.Cut(string(text), "-- +goose Down")
		objects = applyDDL(objects, upSection)
	}
	return objects, nil
}

// objectDDLPattern matches the beginning of a line that creates or drops a view or trigger.
var objectDDLPattern = regexp.MustCompile(`^(CREATE|DROP) (VIEW|TRIGGER) (?:IF (?:NOT )?EXISTS )?(\w+)`)

// definitionTerminators has the text that ends the definition of each kind of object.
var definitionTerminators = map[string]string{"VIEW": ";\n", "TRIGGER": "\nEND;"}

// applyDDL adds the views and triggers that a migration creates to objects, and removes those that
// it drops. applyDDL understands only the formatting of outlog's own migrations, which
// TestDroppedObjectsAreRestored checks.
func applyDDL(objects []schemaObject, text string) []schemaObject {
	offset := 0
	for line := range strings.Lines(text) {
		lineStart := offset
		offset += len(line)

		match := objectDDLPattern.FindStringSubmatch(line)
		if match == nil {
			continue
		}
		verb := match[1]
		kind := match[2]
		name := match[3]

		objects = slices.DeleteFunc(objects, func(old schemaObject) bool { return old.name == name })
		if verb == "CREATE" {
			terminator := definitionTerminators[kind]
			body, _, _ := strings.Cut(text[lineStart:], terminator)
			objects = append(objects, schemaObject{name, body + terminator})
		}
	}
	return objects
}
