package settings

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

// unavailableError marks a variable or file that this process cannot read.
type unavailableError struct{ error }

var (
	variableOrEscape = regexp.MustCompile(`\$\$\{|\$\{[^}]*\}?`)
	variableName     = regexp.MustCompile(`^\$\{([A-Za-z_]\w*)\}$`)
	// prefixedReference matches "Bearer env:TOKEN".
	prefixedReference = regexp.MustCompile(`^(\w+ )(env|file):(\S+)$`)
)

// expandVariables replaces each ${NAME} in a value of outlog.yaml with the environment variable,
// and the escape $${ with ${. A value from a flag or from the environment is returned unchanged,
// because the shell has already expanded it.
func (d *decoder) expandVariables(text string) (_ string, err error) {
	if !d.inFile {
		return text, nil
	}

	expanded := variableOrEscape.ReplaceAllStringFunc(text, func(match string) string {
		if match == "$${" {
			return "${"
		}
		name := variableName.FindStringSubmatch(match)
		if name == nil {
			err = errors.New("invalid variable; write ${NAME} without a default value, or $${ for the text ${")
			return ""
		}

		value, readErr := d.readVariable(name[1])
		if readErr != nil {
			err = readErr
			return ""
		}
		d.expansions[match] = value
		return value
	})
	return expanded, err
}

// readVariable returns an environment variable, and remembers its value as a secret. An empty
// variable counts as not set.
func (d *decoder) readVariable(name string) (string, error) {
	value := os.Getenv(name)
	if value == "" {
		return "", unavailableError{fmt.Errorf("the environment variable %s is not set; "+
			"set it before outlog starts, which reads no .env file", name)}
	}
	d.secrets = append(d.secrets, value)
	return value, nil
}

func isReference(text string) bool {
	return strings.HasPrefix(text, "env:") || strings.HasPrefix(text, "file:")
}

// resolveReference returns the value of env:NAME or file:PATH.
func (d *decoder) resolveReference(reference string) (string, error) {
	kind, name, _ := strings.Cut(reference, ":")
	switch {
	case name == "":
		return "", errors.New("the name is missing; write env:NAME or file:PATH")
	case name[0] == ' ':
		return "", errors.New(spaceAfterColon)
	case kind == "env" && name[0] == '$':
		return "", errors.New("write either env:NAME or ${NAME}, not both")
	case kind == "env":
		return d.readVariable(name)
	}

	return d.readSecretFile(name)
}

// readSecretFile returns the trimmed text of a file, and remembers it as a secret.
func (d *decoder) readSecretFile(name string) (string, error) {
	path, err := d.expandVariables(name)
	if err != nil {
		return "", err
	}
	text, err := readSmallFile(d.resolvePath(path))
	if err != nil {
		if errors.Is(err, os.ErrPermission) {
			err = unavailableError{err}
		} else if isMangledByEscapes(d.resolvePath(path)) {
			err = errMangledPath
		} else if errors.Is(err, os.ErrNotExist) && unexpandedPath.MatchString(path) {
			err = errUnexpandedPath
		}
		return "", err
	}

	value := strings.TrimSpace(string(text))
	if value == "" {
		return "", fmt.Errorf("%s is empty", name)
	}

	d.secrets = append(d.secrets, value)
	return value, nil
}

// decodeSecret returns the value of a secret. outlog.yaml may only refer to a variable or a
// file, and never contain the secret itself, because people copy, commit and share outlog.yaml.
func (d *decoder) decodeSecret(text string) (string, error) {
	if !d.inFile {
		d.secrets = append(d.secrets, text)
		return text, nil
	}
	if isReference(text) {
		return d.resolveReference(text)
	}

	if match := prefixedReference.FindStringSubmatch(text); match != nil {
		prefix, name := match[1], match[3]
		if match[2] == "env" {
			return "", fmt.Errorf(`env: must be the whole value; write "%s${%s}", or put %[1]q into the variable`,
				prefix, name)
		}
		return "", fmt.Errorf("file: must be the whole value; put %q into the file", prefix)
	}

	hasVariable := strings.Contains(strings.ReplaceAll(text, "$${", ""), "${")
	if !hasVariable {
		return "", errors.New("secrets are not allowed in this file; " +
			"write ${NAME} or env:NAME for an environment variable, or file:PATH")
	}
	return d.expandVariables(text)
}

// decodeRecipient returns a URL or a command line. It expands variables everywhere in a URL,
// but only in the first word of a command line.
func (d *decoder) decodeRecipient(text string) (string, error) {
	if isReference(text) {
		return d.resolveReference(text)
	}

	firstWord, _, _ := strings.Cut(text, " ")
	if strings.Contains(firstWord, "://") {
		return d.expandVariables(text)
	}
	expanded, err := d.expandVariables(firstWord)
	return expanded + text[len(firstWord):], err
}

// minRedactedLength is the length of the shortest value that Redact replaces. Replacing every
// 80 or "yes" would garble messages, and so reveal the value anyway.
const minRedactedLength = 6

// Secrets returns every value that came from a variable or a secret file.
func (c *Config) Secrets() []string { return slices.Clone(c.secrets) }

// secretsAfter returns a copy of the secrets that were read after the first n, or nil.
func (c *Config) secretsAfter(n int) []string { return append([]string(nil), c.secrets[n:]...) }

// Redact masks the variables that the file uses: it replaces each of their values in text with
// ${NAME}.
func (c *Config) Redact(text string) string {
	if len(c.expansions) == 0 {
		return text
	}

	// Replace the longest values first, because one value may contain another.
	names := slices.SortedFunc(maps.Keys(c.expansions), func(a, b string) int {
		return cmp.Or(len(c.expansions[b])-len(c.expansions[a]), strings.Compare(a, b))
	})
	var pairs []string
	for _, name := range names {
		if value := c.expansions[name]; len(value) >= minRedactedLength {
			// name is the whole "${NAME}". The first pair keeps it as it is, so that redacting a
			// text twice changes nothing. The second pair replaces the value.
			pairs = append(pairs, name, name, value, name)
		}
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

// urlParts splits a URL into scheme, credentials, host and the rest. Unlike package url, it
// accepts ${NAME} anywhere.
var urlParts = regexp.MustCompile(`^([A-Za-z][A-Za-z0-9+.-]*://)(.*@)?([^/?#]*)(.*)$`)

// shortenURL removes the credentials, path and query from a URL, because they often hold tokens. It
// keeps the names of variables: https://host/hook/${KEY} becomes https://host/...${KEY}. ok is
// false if the text is neither a URL nor a reference such as env:NAME.
func shortenURL(url string) (short string, ok bool) {
	if isReference(url) || variableName.MatchString(url) {
		return url, true
	}

	m := urlParts.FindStringSubmatch(url)
	if m == nil {
		return "", false
	}
	scheme, credentials := m[1], m[2]
	host, rest := m[3], m[4]

	// Either the path contains @, or the password contains a slash. The host is then uncertain.
	if strings.ContainsAny(credentials, "/?#") {
		return scheme + "...", true
	}

	short = scheme + host
	if rest != "" && rest != "/" {
		short += "/..." + strings.Join(variableOrEscape.FindAllString(rest, -1), "...")
	}
	return short, true
}
