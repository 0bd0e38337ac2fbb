package outlogtest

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
	"sync"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/node"
	"outlog/store"
)

// Migrating a database takes longer than all the rest of New. So each set of migrations runs only
// once in a process, and each test gets a copy of the resulting file.

var templates struct {
	sync.Mutex
	files map[string]template
}

// dbTemplate is a freshly migrated database file.
type template struct {
	file   []byte
	logID  []byte // It occurs exactly once in the file.
	warned bool
}

// createDatabase writes a migrated database with a new log id into dir. It returns the context with
// which to open that database.
func newDatabase(ctx context.Context, dir string, migrations []store.Migrations) (context.Context, error) {
	t, err := templateOf(ctx, migrations)
	if err != nil {
		return nil, fmt.Errorf("template database: %w", err)
	}

	// Open may skip its checks of the copy, unless they log warnings that each test should show.
	if !t.warned {
		ctx = private.WithFreshCopy(ctx, len(migrations))
	}

	id := make([]byte, len(t.logID)/2)
	_, _ = rand.Read(id) // It never fails.
	file := bytes.Replace(t.file, t.logID, []byte(hex.EncodeToString(id)), 1)

	path := node.DatabasePath(dir)
	return ctx, errors.Join(os.WriteFile(path, file, 0o600), platform.ForgoReserve(path))
}

// cachedTemplate returns the template for migrations, and builds it on first use.
func templateOf(ctx context.Context, migrations []store.Migrations) (template, error) {
	key, err := fingerprint(migrations)
	if err != nil {
		return template{}, err
	}

	templates.Lock()
	defer templates.Unlock()
	t, ok := templates.files[key]
	if ok {
		return t, nil
	}

	if t, err = makeTemplate(ctx, migrations); err != nil {
		return template{}, err
	}
	if templates.files == nil {
		templates.files = map[string]template{}
	}
	templates.files[key] = t
	return t, nil
}

// fingerprint returns a hash of the names and contents of the migrations.
func fingerprint(migrations []store.Migrations) (string, error) {
	h := sha256.New()
	for _, m := range migrations {
		fmt.Fprintf(h, "%q %q\n", m.Table, m.Dir)
		err := fs.WalkDir(m.FS, ".", func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			if d.IsDir() {
				return nil
			}
			b, err := fs.ReadFile(m.FS, path)
			if err != nil {
				return err
			}
			fmt.Fprintf(h, "%q %q\n", path, b)
			return nil
		})
		if err != nil {
			return "", fmt.Errorf("migrations of %s: %w", m.Table, err)
		}
	}
	return string(h.Sum(nil)), nil
}

// buildTemplate migrates a temporary database, and reads its file into memory.
func makeTemplate(ctx context.Context, migrations []store.Migrations) (t template, err error) {
	dir, err := os.MkdirTemp("", "outlogtest")
	if err != nil {
		return t, err
	}
	defer os.RemoveAll(dir)

	path := node.DatabasePath(dir)
	var warnings bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))
	db, err := store.Open(ctx, store.Options{
		Path:        path,
		Synchronous: "NORMAL",
		Migrations:  migrations,
		Logger:      logger,
	})
	if err != nil {
		return t, err
	}
	t.warned = warnings.Len() > 0

	var id string
	err = private.Reader(db).QueryRowContext(ctx, `SELECT log_id FROM outlog_meta`).Scan(&id)
	if err != nil {
		_ = db.Close()
		return t, err
	}
	t.logID = []byte(id)

	// Closing moves the write-ahead log into the database file.
	if err := db.Close(); err != nil {
		return t, err
	}
	if t.file, err = os.ReadFile(path); err != nil {
		return t, err
	}
	if bytes.Count(t.file, t.logID) != 1 {
		return t, fmt.Errorf("the log's id %s does not occur exactly once in the file", id)
	}
	return t, nil
}
