package platform

import (
	"errors"
	"os"

	"outlog/internal/base/datadir"
)

// IgnoreInGit makes git ignore a directory that holds only outlog's files, because these include
// signing secrets. It keeps an existing .gitignore. A failure is ignored: outlog works without
// the file.
func IgnoreInGit(dir string) {
	f, err := os.OpenFile(datadir.GitIgnore.In(dir), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return
	}

	_, err = f.WriteString("# Created by outlog. This directory holds the event log and signing secrets.\n*\n")
	if err := errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(f.Name()) // The next start tries again.
	}
}
