// Package dbtemplate creates databases for tests. Migrating a database takes longer than most tests
// do. So each set of migrations runs only once in a process, and each test gets a copy of the
// resulting file.
package dbtemplate

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"sync"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/outbox"
	"outlog/store"
)

var templateCache struct {
	sync.Mutex
	byFingerprint map[string]dbTemplate
}

// dbTemplate is a freshly migrated database file.
type dbTemplate struct {
	content     []byte
	logID       []byte // It occurs exactly once in the file.
	hasWarnings bool
}

// Open is like store.Open, but starts from a template if the file does not exist yet.
func Open(ctx context.Context, opts store.Options) (*store.DB, error) {
	var err error
	if opts.Engine.Template, err = CreateIfMissing(ctx, opts.Path, opts.Migrations...); err != nil {
		return nil, err
	}
	return store.Open(ctx, opts)
}

// CreateIfMissing is like Create, but leaves an existing file as it is.
func CreateIfMissing(ctx context.Context, path string, migrations ...store.Migrations) (private.Template, error) {
	if platform.Exists(path) {
		return private.Template{}, nil
	}
	return Create(ctx, path, migrations...)
}

// Create writes a migrated database with a new log id to path. It returns the value of Options.Engine.Template
// with which to open that database.
func Create(ctx context.Context, path string, migrations ...store.Migrations) (private.Template, error) {
	template, err := cachedTemplate(ctx, migrations)
	if err != nil {
		return private.Template{}, fmt.Errorf("template database: %w", err)
	}

	// Open may skip its checks of the copy, unless they log warnings that each test should show.
	copied := private.Template{IsFreshCopy: !template.hasWarnings, MigrationSets: len(migrations)}

	newLogID := make([]byte, len(template.logID)/2)
	_, _ = rand.Read(newLogID) // It never fails.
	content := bytes.Replace(template.content, template.logID, []byte(hex.EncodeToString(newLogID)), 1)

	return copied, errors.Join(os.WriteFile(path, content, 0o600), platform.DisableReserve(path))
}

// cachedTemplate returns the template for migrations, and builds it on first use.
func cachedTemplate(ctx context.Context, migrations []store.Migrations) (dbTemplate, error) {
	key, err := fingerprint(migrations)
	if err != nil {
		return dbTemplate{}, err
	}

	templateCache.Lock()
	defer templateCache.Unlock()
	template, ok := templateCache.byFingerprint[key]
	if ok {
		return template, nil
	}

	if template, err = buildTemplate(ctx, migrations); err != nil {
		return dbTemplate{}, err
	}
	if templateCache.byFingerprint == nil {
		templateCache.byFingerprint = map[string]dbTemplate{}
	}
	templateCache.byFingerprint[key] = template
	return template, nil
}

// fingerprint returns a hash of the names and contents of the migrations.
func fingerprint(migrations []store.Migrations) (string, error) {
	hash := sha256.New()
	for _, set := range migrations {
		fmt.Fprintf(hash, "%q %q\n", set.Table, set.Dir)
		names, err := fs.Glob(set.FS, path.Join(set.Dir, "*.sql"))
		if err != nil {
			return "", fmt.Errorf("migrations of %s: %w", set.Table, err)
		}

		for _, name := range names {
			content, err := fs.ReadFile(set.FS, name)
			if err != nil {
				return "", fmt.Errorf("migrations of %s: %w", set.Table, err)
			}
			fmt.Fprintf(hash, "%q %q\n", name, content)
		}
	}
	return string(hash.Sum(nil)), nil
}

// buildTemplate migrates a temporary database, and reads its file into memory.
func buildTemplate(ctx context.Context, migrations []store.Migrations) (template dbTemplate, err error) {
	dir, err := os.MkdirTemp("", "outlogtest")
	if err != nil {
		return template, err
	}
	defer os.RemoveAll(dir)

	path := filepath.Join(dir, "outlog.db")
	var warnings bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
	db, err := store.Open(ctx, store.Options{
		Path:        path,
		Synchronous: "NORMAL",
		Migrations:  migrations,
		Logger:      logger,
	})
	if err != nil {
		return template, err
	}
	template.hasWarnings = warnings.Len() > 0

	log, err := outbox.Open(ctx, db) // It adds a table.
	if err != nil {
		_ = db.Close()
		return template, err
	}
	template.logID = []byte(log.ID())

	// Closing moves the write-ahead log into the database file.
	if err := db.Close(); err != nil {
		return template, err
	}
	if template.content, err = os.ReadFile(path); err != nil {
		return template, err
	}
	if bytes.Count(template.content, template.logID) != 1 {
		return template, fmt.Errorf("the log's id %s does not occur exactly once in the file", log.ID())
	}
	return template, nil
}
