package settings

import (
	"errors"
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

// mangledCommand matches a command such as "C:\tools\hook.cmd", in which YAML has turned the
// first backslash escape into white space.
var mangledCommand = regexp.MustCompile(`^([A-Za-z]:|\.\.?)\p{Cc}`)

// resolvePath resolves a relative path in outlog.yaml against that file's directory. A path from a
// flag or variable is returned unchanged.
func (d *decoder) resolvePath(path string) string {
	if !d.inFile {
		return path
	}
	return platform.FromDir(filepath.Dir(d.File), path)
}

// decodeCommand returns a program and its arguments. It expands variables only in the program's
// path, because a ${NAME} in an argument is meant for the command itself.
func (d *decoder) decodeCommand(v *yamlValue) (words []string, err error) {
	switch v.kind {
	case mapping:
		return nil, errors.New("expected a program and its arguments, as one string or as a list")
	case scalar:
		words, err = SplitWords(v.text)
		if err != nil {
			return words, err
		}
	}
	for _, item := range v.items {
		if item.kind != scalar {
			return nil, errors.New(spaceAfterColon)
		}
		words = append(words, item.text)
	}
	if len(words) == 0 || words[0] == "" {
		return words, errors.New("the command is empty")
	}

	words[0], err = d.expandVariables(words[0])
	if err != nil {
		return words, err
	}
	if isMangledByEscapes(d.resolvePath(words[0])) || mangledCommand.MatchString(v.text) {
		return words, errMangledPath
	}
	return words, nil
}

// SplitWords splits a command at white space. Single or double quotes keep words together. No
// shell is involved, so pipes and redirections are refused.
func SplitWords(command string) (words []string, err error) {
	var word strings.Builder
	var openQuote rune
	inWord := false

	// The added space ends the last word.
	for _, char := range strings.TrimSpace(command) + " " {
		switch {
		case openQuote != 0 && char == openQuote:
			openQuote = 0
		case openQuote != 0:
			word.WriteRune(char)
		case char == '\'' || char == '"':
			openQuote = char
			inWord = true
		case strings.ContainsRune("|&;<>`", char):
			return nil, fmt.Errorf("the command runs without a shell, so %c has no effect; "+
				"put quotes around it, or write %s", char, shellExample)
		case char == '\\' && filepath.Separator != '\\':
			return nil, errors.New("the command runs without a shell, so a backslash escapes nothing; " +
				"use quotes, or write the command as a list")
		case !strings.ContainsRune(" \t\r\n", char):
			word.WriteRune(char)
			inWord = true
		case inWord:
			words = append(words, word.String())
			inWord = false
			word.Reset()
		}
	}

	if openQuote != 0 {
		return nil, fmt.Errorf("the quote %c is not closed", openQuote)
	}
	return words, nil
}
