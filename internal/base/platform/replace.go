package platform

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
)

// ReplaceFile replaces a small file atomically, so that readers see either the old or the new
// content. Only the file's owner may read it, and it is not synced.
func ReplaceFile(path string, content []byte) error { return replaceFile(path, content, false) }

// ReplaceFileDurably is like ReplaceFile, but the file survives a power cut. If root calls it, the
// file is given to the directory's owner, because the service that runs as that user must read it.
func ReplaceFileDurably(path string, content []byte) error {
	if err := replaceFile(path, content, true); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

func replaceFile(path string, content []byte, durable bool) error {
	// A killed process may have left the temporary file. It is removed instead of truncated,
	// because it could also be another user's symbolic link.
	tempPath := path + ".new"
	_ = os.Remove(tempPath)
	f, err := os.OpenFile(tempPath, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}

	_, err = f.Write(content)
	if durable {
		giveToFolderOwner(f)
		err = errors.Join(err, f.Sync())
	}
	if err := errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(tempPath)
		return err
	}

	if err := Rename(tempPath, path); err != nil {
		_ = os.Remove(tempPath)
		return err
	}
	return nil
}

// Rename is os.Rename, but waits up to a second on Windows while either file is open.
func Rename(from, to string) error {
	return retryWhileInUse(func() error { return os.Rename(from, to) })
}

// retryWhileInUse retries a file operation for up to a second on Windows, where it fails while
// another program, such as a command or a virus scanner, has the file open.
func retryWhileInUse(call func() error) error {
	const sharingViolation = syscall.Errno(32)

	deadline := time.Now().Add(time.Second)
	for {
		err := call()
		inUse := runtime.GOOS == "windows" && (errors.Is(err, fs.ErrPermission) || errors.Is(err, sharingViolation))
		if !inUse || time.Now().After(deadline) {
			return err
		}
		time.Sleep(10 * time.Millisecond)
	}
}
