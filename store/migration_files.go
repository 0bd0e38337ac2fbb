package store

import (
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pressly/goose/v3"
)

// This file checks the files of migration sets, without a database.

// checkMigrationFiles refuses a file that goose would reject without naming the cause.
func (o Options) checkMigrationFiles() error {
	for _, set := range o.Migrations {
		if _, err := fileVersions(set); err != nil {
			return err
		}
	}
	return nil
}

// checkSharedTables refuses two sets that record different files under one number in one table, because only
// one of the two would run.
func (o Options) checkSharedTables() error {
	sets := o.migrationSets()
	for i, set := range sets {
		for _, earlier := range sets[:i] {
			if !strings.EqualFold(set.Table, earlier.Table) {
				continue
			}
			if err := checkNoSharedVersion(set, earlier); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkNoSharedVersion(a, b Migrations) error {
	filesA, err := readMigrationFiles(a)
	if err != nil {
		return err
	}
	filesB, err := readMigrationFiles(b)
	if err != nil {
		return err
	}

	for _, version := range slices.Sorted(maps.Keys(filesA)) {
		if other, isShared := filesB[version]; isShared && other != filesA[version] {
			return invalidOptionError("Migrations.Table", a.Table,
				fmt.Sprintf("different for each set, because two sets have a file with the number %d", version))
		}
	}
	return nil
}

// gooseUpPattern matches the line that must precede the statements of a migration.
var gooseUpPattern = regexp.MustCompile(`(?mi)^\s*--\s*\+goose\s+Up\b`)

// fileVersions returns the versions of a migration set's files. The result always includes 0, so
// that it has a maximum.
func fileVersions(set Migrations) ([]int64, error) {
	files, err := readMigrationFiles(set)
	return slices.AppendSeq([]int64{0}, maps.Keys(files)), err
}

type migrationFile struct{ name, text string }

// readMigrationFiles returns the files of a migration set by their versions.
func readMigrationFiles(set Migrations) (map[int64]migrationFile, error) {
	files, err := set.files()
	if err != nil {
		return nil, fmt.Errorf("migrations of %s: %w", set.Table, err)
	}
	names, err := fs.Glob(files, "*.sql")
	if err != nil {
		return nil, err
	}

	byVersion := map[int64]migrationFile{}
	for _, name := range names {
		version, err := goose.NumericComponent(name)
		if err != nil {
			continue // goose also ignores a file without a version number.
		}

		text, err := fs.ReadFile(files, name)
		if err != nil {
			return nil, fmt.Errorf("migrations of %s: %w", set.Table, err)
		}
		if !gooseUpPattern.Match(text) {
			return nil, invalidOptionError("Migrations", name, "a file with the line `-- +goose Up` above its statements")
		}
		byVersion[version] = migrationFile{name: name, text: string(text)}
	}
	return byVersion, nil
}
