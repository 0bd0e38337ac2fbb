package platform

import (
	"net/url"
	"path/filepath"
	"strings"
)

// FileURI returns the file: URI by which SQLite opens a path.
func FileURI(path string) string {
	path = filepath.ToSlash(strings.TrimPrefix(Absolute(path), `\\?\`))
	switch {
	case strings.HasPrefix(path, "//"): // The server of a network share must not become the URI's host.
		path = "//" + path
	case !strings.HasPrefix(path, "/"): // C:/…
		path = "/" + path
	}
	return "file:" + (&url.URL{Path: path}).EscapedPath()
}
