package webhook

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/targetfile"
	"outlog/store"
)

// A generated secret is stored in the log, so that backups and replicas have it. Its file is a spare copy: for the time
// before the first start, and for the new log that replaces a damaged one. Where the two differ, the log decides.

// secretFileName returns the key of a name's secret in outlog_secrets.
func secretFileName(name string) string { return targetfile.Path("", datadir.Secret, name) }

// StoredSecret returns the generated secret that the log has for a name.
func StoredSecret(ctx context.Context, q store.Querier, name string) (s Secret, found bool, err error) {
	var text string
	row := q.QueryRowContext(ctx, `SELECT secret FROM outlog_secrets WHERE file = ?`, secretFileName(name))
	if found, err = store.Found(row, &text); !found {
		return Secret{}, false, err
	}

	s, err = ParseSecret(text)
	return s, true, err
}

// ImportSecretFiles stores the secrets of a data directory that the log lacks. It skips a file that has no valid one,
// which the target that needs it reports.
func ImportSecretFiles(ctx context.Context, db *store.Engine, dir string) error {
	stored, err := readStoredSecrets(ctx, db.Reader())
	if err != nil {
		return err
	}
	paths, err := SecretFiles(dir)
	if err != nil {
		return err
	}

	for _, path := range paths {
		secret, isValid := readSecretFile(path)
		if !isValid || stored[filepath.Base(path)] != "" {
			continue
		}
		err := db.Update(ctx, func(tx *store.Tx) error {
			const insert = `INSERT INTO outlog_secrets (file, secret) VALUES (?, ?) ON CONFLICT DO NOTHING`
			_, err := tx.ExecContext(ctx, insert, filepath.Base(path), secret.Reveal())
			return err
		})
		if err != nil {
			return fmt.Errorf("store a signing secret: %w", err)
		}
	}
	return nil
}

// HasStoredSecrets reports whether the log has any generated secret.
func HasStoredSecrets(ctx context.Context, q store.Querier) (bool, error) {
	stored, err := readStoredSecrets(ctx, q)
	return len(stored) > 0, err
}

// RepairSecretFiles writes each secret of the log whose file is missing or differs, and returns those files.
func RepairSecretFiles(ctx context.Context, q store.Querier, dir string) (repaired []string, err error) {
	stored, err := readStoredSecrets(ctx, q)
	if err != nil {
		return nil, err
	}

	for file, text := range stored {
		path := filepath.Join(dir, filepath.Base(file))
		if secret, isValid := readSecretFile(path); isValid && secret.Reveal() == text {
			continue
		}
		err = errors.Join(err, platform.ReplaceFileDurably(path, []byte(text+"\n")))
		repaired = append(repaired, path)
	}
	return repaired, err
}

// CopySecret gives a name the generated secret of another one, in the log and in its file.
func CopySecret(ctx context.Context, db *store.Engine, dir, from, to string) error {
	secret, found, err := StoredSecret(ctx, db.Reader(), from)
	if err != nil {
		return err
	}
	if !found {
		secret, found = readSecretFile(targetfile.Path(dir, datadir.Secret, from))
	}
	if !found {
		return nil
	}

	err = db.Update(ctx, func(tx *store.Tx) error {
		const upsert = `INSERT INTO outlog_secrets (file, secret) VALUES (?1, ?2) ON CONFLICT DO UPDATE SET secret = ?2`
		_, err := tx.ExecContext(ctx, upsert, secretFileName(to), secret.Reveal())
		return err
	})
	if err != nil {
		return err
	}
	return platform.ReplaceFileDurably(targetfile.Path(dir, datadir.Secret, to), []byte(secret.Reveal()+"\n"))
}

// readStoredSecrets returns the log's secrets by the names of their files.
func readStoredSecrets(ctx context.Context, q store.Querier) (map[string]string, error) {
	type row struct{ file, secret string }
	scan := func(rows *sql.Rows, r *row) error { return rows.Scan(&r.file, &r.secret) }
	rows, err := store.All(ctx, q, scan, `SELECT file, secret FROM outlog_secrets`)
	if err != nil {
		return nil, err
	}

	secrets := make(map[string]string, len(rows))
	for _, r := range rows {
		secrets[r.file] = r.secret
	}
	return secrets, nil
}

func readSecretFile(path string) (s Secret, isValid bool) {
	text, err := platform.ReadText(path)
	if err != nil {
		return Secret{}, false
	}
	s, err = ParseSecret(string(text))
	return s, err == nil
}
