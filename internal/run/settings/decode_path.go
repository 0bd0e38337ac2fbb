package settings

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"unicode"

	"outlog/internal/base/platform"
)

// unexpandedPath matches syntax that a shell or an ORM would expand, but outlog does not: URLs,
// ~, connection strings, $NAME, %NAME%, wildcards and query parameters.
var unexpandedPath = regexp.MustCompile(`^(\w\w+:|~|(?i:data source)=)|\$[A-Z]|%\w+%|\*|\?\w+=`)

// decodePath expands ${NAME} in a path, and resolves it against the directory of outlog.yaml. It
// refuses syntax that only a shell would expand, such as ~, because outlog would wait for such a
// file for ever. A file that exists under exactly the given name is always accepted.
func (d *decoder) decodePath(text string, mustExist, allowsGlob bool) (string, error) {
	literalPath := d.resolvePath(text)
	if isMangledByEscapes(literalPath) {
		return "", errMangledPath
	}
	if platform.Exists(literalPath) {
		return literalPath, nil
	}

	text, err := d.expandVariables(text)
	path := d.resolvePath(text)
	if err != nil {
		return path, err
	}

	// A glob may contain *, but no other shell syntax. So test it with a letter in place of each *.
	isPlainGlob := allowsGlob && !unexpandedPath.MatchString(strings.ReplaceAll(text, "*", "x"))
	switch {
	case d.service == Serve:
		return path, nil // The checks below apply only to `outlog run`.
	case platform.Exists(path), isPlainGlob:
		return path, nil
	case unexpandedPath.MatchString(text):
		return "", errUnexpandedPath
	case mustExist:
		return "", fmt.Errorf("there is no file %s", path)
	}
	return path, nil
}

// isMangledByEscapes reports whether a missing file's path was probably written with
// backslashes between double quotes. YAML reads the \n in "C:\new" as a newline, and the
// library turns the \U in "C:\Users" into an invalid character.
func isMangledByEscapes(path string) bool {
	if _, err := os.Stat(path); err == nil {
		return false
	}

	isUnprintable := func(char rune) bool { return !unicode.IsGraphic(char) && !unicode.Is(unicode.Cf, char) }
	return strings.Contains(path, "\uFFFD") || strings.ContainsFunc(path, isUnprintable)
}

// resolvePath resolves a relative path in outlog.yaml against that file's directory. A path from a
// flag or variable is returned unchanged.
func (d *decoder) resolvePath(path string) string {
	if !d.inFile {
		return path
	}
	return platform.FromDir(filepath.Dir(d.File), path)
}
