package main

import (
	"os"
	"path/filepath"
	"regexp"
)

// repositoryLink matches a link from a client's README to another file of the repository.
var repositoryLink = regexp.MustCompile(`\[([^]]+)\]\(\.\./\.\./([^)]+)\)`)

// clientReadme returns the README of a client for its package. The package lacks the manual, so each
// link to the repository becomes a path in parentheses.
func clientReadme(root, client string) (string, error) {
	text, err := os.ReadFile(filepath.Join(root, "clients", client, "README.md"))
	if err != nil {
		return "", err
	}

	const note = "\nThe paths in parentheses refer to outlog's repository. Its archives and Linux packages have `docs/` too.\n"
	return repositoryLink.ReplaceAllString(string(text), "$1 (`$2`)") + note, nil
}
