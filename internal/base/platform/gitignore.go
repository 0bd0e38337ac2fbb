package platform

import (
	"os"
	"path/filepath"
)

// IgnoreInGit makes git ignore a directory that holds only outlog's files, because these include
// signing secrets. It keeps an existing .gitignore. A failure is ignored: outlog works without
// the file.
func IgnoreInGit(dir string) {
	if f, err := os.OpenFile(filepath.Join(dir, ".gitignore"), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644); err == nil {
		_, err = f.WriteString("# Created by outlog. This directory holds the event log and signing secrets.\n*\n")
		if f.Close() != nil || err != nil {
			_ = os.Remove(f.Name()) // the next start tries again
		}
	}
}
