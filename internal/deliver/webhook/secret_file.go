package webhook

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/targetfile"
)

// GeneratedSecret returns the signing secret for a target that has no configured secrets. The
// first call generates it and stores it in the data directory.
func GeneratedSecret(dir, target string) (Secret, error) {
	path := targetfile.Path(dir, datadir.Secret, target)
	text, err := readOrCreateSecretFile(dir, path)
	if err != nil {
		return Secret{}, fmt.Errorf("signing secret of %s: %w", target, err)
	}

	s, err := ParseSecret(string(text))
	if err != nil {
		return s, fmt.Errorf("%s: %w", path, err)
	}
	return s, nil
}

// readOrCreateSecretFile returns the contents of a secret file. If the file is missing, it is
// created with a new secret.
func readOrCreateSecretFile(dir, path string) ([]byte, error) {
	text, err := platform.ReadText(path)
	if !errors.Is(err, fs.ErrNotExist) {
		return text, err
	}

	if err := createSecretFile(dir, path, NewSecret()); err != nil {
		return nil, err
	}
	return platform.ReadText(path) // Another process may have created the file first.
}

// generatedSecretFor returns the generated secret that a target signs with.
func generatedSecretFor(env kind.Env) (Secret, error) {
	if env.Secret == nil {
		return GeneratedSecret(env.Dir, env.Name)
	}
	text, err := env.Secret(env.Name)
	if err != nil {
		return Secret{}, err
	}
	return ParseSecret(text)
}

// createSecretFile writes a secret to a file atomically, unless the file exists.
func createSecretFile(dir, path string, s Secret) error {
	if err := ensureDataDir(dir); err != nil {
		return err
	}

	f, err := os.CreateTemp(dir, ".secret-*") // The file has mode 0600.
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())

	copyOwnerIfRoot(dir, f.Chown)
	_, err = f.WriteString(s.Reveal() + "\n")
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}

	// Unlike a rename, a link never replaces an existing file.
	if err = os.Link(f.Name(), path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return platform.SyncDir(dir)
}

// ensureDataDir creates the data directory if it is missing. A directory that root creates gets the
// owner of the application's database file, or else of the parent directory.
func ensureDataDir(dir string) error {
	err := os.Mkdir(dir, 0o700)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}

	referencePath := filepath.Dir(dir)
	if appFile, ok := strings.CutSuffix(dir, datadir.DirSuffix); ok {
		if _, err := os.Stat(appFile); err == nil {
			referencePath = appFile
		}
	}
	copyOwnerIfRoot(referencePath, func(uid, gid int) error { return os.Lchown(dir, uid, gid) })
	platform.IgnoreInGit(dir)
	return nil
}

// SecretFiles returns the paths of the generated secrets in a data directory.
func SecretFiles(dir string) ([]string, error) {
	paths, err := fs.Glob(os.DirFS(dir), datadir.Secret.Name+strings.Repeat("[0-9a-f]", 16))
	for i, name := range paths {
		paths[i] = filepath.Join(dir, name)
	}
	return paths, err
}
