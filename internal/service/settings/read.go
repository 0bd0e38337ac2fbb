package settings

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"outlog/internal/base/platform"
	"outlog/internal/base/units"
	"outlog/internal/deliver/jq"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/placeholder"
	"outlog/internal/deliver/webhook"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capture"
)

var (
	errNotMapping = errors.New("expected a mapping: { key: value }, or indented lines of key: value")
	errNotScalar  = errors.New("expected a single value")
	errNotAPath   = errors.New("URLs, ~, $NAME and wildcards are not expanded; write a plain path, in which only ${NAME} is expanded")
	errEscaped    = errors.New("the path contains an unprintable character; " + backslashEscapes)
)

// shellExample shows in messages how to run a command through the system's shell.
var throughShell = platform.ByShell("sh -c '...'", "cmd /c '...'")

const backslashEscapes = "a backslash between double quotes is an escape, so use single quotes around a path"

// decoder converts raw settings to the types of their rows.
type reader struct {
	*Config
	inFile bool // The current value is from the file, and not from a flag or variable.
}

// typeError marks a value that cannot be parsed as its row's type. In a flag or variable, such
// a value is a usage error.
type typeError struct{ error }

// decode stores the value of a key in field. If the key is not set, it stores the row's
// default.
func (d *reader) read(r *Row, key string, field any) error {
	g := d.given[key]
	if g == nil {
		if r.Default == "" {
			return nil
		}
		g = &given{by: "default", value: &value{text: r.Default}}
	}

	d.inFile = g.by == ""
	if r.Type == Destination {
		return d.destination(r, g.value, field.(*kind.Target))
	}

	secretsBefore := len(d.secrets)
	parsed, err := d.decodeValue(r, key, g)
	if Errors(err) != nil {
		return err // The errors are about single entries, and already have their positions.
	}
	if err != nil {
		return d.valueError(key, g.value, err, secretsBefore)
	}

	if err := store(field, parsed); err != nil {
		return d.valueError(key, g.value, err, secretsBefore)
	}
	return nil
}

// decodeValue converts a raw setting to the Go type that belongs to the row's Type.
func (d *reader) decodeValue(r *Row, key string, g *given) (any, error) {
	isMapType := slices.Contains([]Type{Methods, Headers, Columns, Renames, Queries}, r.Type)
	switch {
	case r.Type == Methods && g.value.shape == scalar:
		method, err := d.expand(g.value.text)
		return map[string]string{webhook.AnyType: method}, err
	case isMapType || r.isMapping(g):
		return d.mapping(r, key, g.value)
	case r.Type == Tables:
		return d.tables(g.value)
	case r.Type == Command:
		return d.command(g.value)
	case r.List:
		return d.list(r, g.value)
	}
	return d.scalar(r, g.value)
}

// valueError is like settingError, but quotes the value as the user wrote it, before variables
// were expanded. Redact alone would miss a short secret. secretsBefore is the length that
// d.secrets had before the value was decoded.
func (d *reader) valueError(key string, v *value, err error, secretsBefore int) *Error {
	e := d.locate(key, err)

	containsSecret := len(d.secrets) > secretsBefore
	if containsSecret && v.shape == scalar {
		expanded, _ := d.expand(v.text)
		e.Text = strings.ReplaceAll(e.Text, strconv.Quote(expanded), strconv.Quote(v.text))
	}
	return e
}

// settingError converts err to an *Error that says where the key was set.
func (d *reader) locate(key string, err error) *Error {
	e := d.errorf(key, "%v", err)
	_, wrongType := errors.AsType[typeError](err)
	_, e.Unavailable = errors.AsType[unavailableError](err)
	e.Usage = wrongType && !d.inFile
	return e
}

// store assigns a parsed value to a field. It panics if a row's Type does not fit its field.
func store(field, parsed any) error {
	switch f := field.(type) {
	case nil:
		return nil // The key pull only selects a kind of target, and has no field.
	case func(string) error:
		return f(parsed.(string))
	case *string:
		*f = parsed.(string)
	case *[]string:
		*f = parsed.([]string)
	case *map[string]string:
		*f = parsed.(map[string]string)
	case *[]capture.Spec:
		*f = parsed.([]capture.Spec)
	case *bool:
		*f = parsed.(bool)
	case **bool:
		*f = new(parsed.(bool))
	case *int:
		*f = int(parsed.(int64))
	case *int64:
		*f = parsed.(int64)
	case *time.Duration:
		*f = time.Duration(parsed.(int64))
	default:
		panic(fmt.Sprintf("settings: a field of type %T is not supported", field))
	}
	return nil
}

// decodeScalar decodes a single value, or one item of a list.
func (d *reader) scalar(r *Row, v *value) (any, error) {
	if isSplitReference(v) {
		return nil, errors.New(spaceAfterColon)
	}
	if v.shape != scalar && r.Type == Expression {
		return nil, errors.New("YAML reads this as a mapping or a list; put single quotes around the expression")
	}
	if v.shape != scalar {
		return nil, notScalar(v)
	}

	switch r.Type {
	case Expression:
		_, err := jq.Compile(v.text)
		return v.text, err
	case Literal:
		return v.text, nil
	case Path, File:
		return d.path(v.text, r.Type == File, r.Pattern)
	case Secret:
		if r.Indirect && isReference(v.text) {
			return d.resolve(v.text)
		}
		return d.secret(v.text)
	case Recipient:
		return d.recipient(v.text)
	case Referable:
		if isReference(v.text) {
			return d.resolve(v.text)
		}
	case Servers:
		// A password that comes from a variable, as in user:${PASSWORD}@host, is allowed.
		hasLiteralCredentials := strings.Contains(v.text, "@") && !strings.Contains(v.text, "}@")
		if d.service == Run && d.inFile && hasLiteralCredentials {
			return nil, errors.New("remove the credentials from the URL; use token or creds")
		}
	}

	text, err := d.expand(v.text)
	if err != nil {
		return nil, err
	}
	switch r.Type {
	case Bool:
		return parseBool(text)
	case Choice:
		if !slices.Contains(r.Values, text) {
			return nil, typeError{fmt.Errorf("must be %s", r.Range())}
		}
	case Int, Size, Duration:
		return r.quantity(text, d.inFile)
	}
	return text, nil
}

// isReferenceWithSpace reports whether a value is "env: NAME" or "file: PATH". Because of the
// space, YAML reads it as a mapping.
func isSplitReference(v *value) bool {
	return v.shape == mapping && len(v.pairs) == 1 && isReference(v.pairs[0].key+":")
}

// notScalar returns the error for a mapping or a list in place of a text.
func notScalar(v *value) error {
	if len(v.pairs) == 1 && placeholder.Parse("{"+v.pairs[0].key+"}").Names != nil {
		return errors.New("YAML reads a placeholder as a mapping; put quotes around the value")
	}
	return errNotScalar
}

func parseBool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "yes", "on", "1":
		return true, nil
	case "false", "no", "off", "0":
		return false, nil
	}
	return false, typeError{fmt.Errorf("%q is not true or false", text)}
}

// parseInRange parses a number, size or duration, and checks it against the row's range. The
// row's Off value is always allowed. A flag or variable may also be 0, which selects the
// default.
func (r *Row) quantity(text string, inFile bool) (int64, error) {
	n, err := r.number(text)
	if err != nil {
		return 0, typeError{err}
	}

	off, hasOff := r.parseBound(r.Off)
	turnsOff := hasOff && n == off
	selectsDefault := n == 0 && !inFile
	if turnsOff || selectsDefault {
		return n, nil
	}

	minimum, hasMin := r.parseBound(r.Min)
	maximum, hasMax := r.parseBound(r.Max)
	tooSmall := hasMin && n < minimum
	tooLarge := hasMax && n > maximum
	if tooSmall || tooLarge {
		return 0, fmt.Errorf("must be %s", r.Range())
	}
	return n, nil
}

// parseBound parses the row's Min, Max or Off. ok is false if the row does not set it.
func (r *Row) parseBound(text string) (n int64, ok bool) {
	n, err := r.number(text)
	return n, err == nil
}

// maxExactFloat is the limit up to which a float64 holds every integer exactly.
const maxExactFloat = 1 << 53

// parseNumber returns bytes for a Size, nanoseconds for a Duration, and otherwise an integer.
func (r *Row) number(text string) (int64, error) {
	switch r.Type {
	case Size:
		return units.ParseSize(text)
	case Duration:
		d, err := units.ParseDuration(text)
		return int64(d), err
	}

	n, err := strconv.ParseFloat(text, 64) // Unlike ParseInt, it accepts 1e6.
	if err != nil {
		return 0, fmt.Errorf("%q is not a whole number", text)
	}
	isInteger := n == math.Trunc(n) && math.Abs(n) <= maxExactFloat
	if !isInteger || groupedDigits.MatchString(text) {
		return 0, fmt.Errorf("%q is not a whole number", text)
	}
	return int64(n), nil
}

// groupedDigits matches 1.000, which is a thousand to some readers and one to others.
var groupedDigits = regexp.MustCompile(`\.\d{3}$`)

// decodeList decodes a list of strings. A single value counts as a list with one item.
func (d *reader) list(r *Row, v *value) (list []string, err error) {
	items := v.items
	switch {
	case v.shape == scalar && !v.quoted && strings.Contains(v.text, ","):
		return nil, errors.New("a list needs brackets: [first, second]; put quotes around a single value that contains a comma")
	case v.shape != sequence:
		items = []*value{v}
	}

	for i, item := range items {
		if item.shape == scalar && item.text == "" {
			return nil, fmt.Errorf("item %d of the list is empty", i+1)
		}
		text, err := d.scalar(r, item)
		if err != nil {
			return nil, err
		}
		list = append(list, text.(string))
	}
	return list, nil
}

// decodeMapping decodes a mapping from names to strings. An error about one entry has the line
// and column of that entry.
func (d *reader) mapping(r *Row, key string, v *value) (map[string]string, error) {
	if v.shape != mapping {
		return nil, errNotMapping
	}

	read := d.header
	switch r.Type {
	case Columns:
		read = column
	case Renames:
		read = newNames()
	case Queries:
		read = query
	case Methods, Expression:
		read = d.word
	case Recipient:
		read = d.url
	}

	entries := map[string]string{}
	var errs []error
	seen := map[string]bool{}
	for _, p := range v.pairs {
		// The names of headers and columns ignore case, but event types do not.
		name := strings.ToLower(p.key)
		if r.Type == Methods || r.Type == Recipient {
			name = p.key
		}
		if seen[name] && p.merged {
			continue // The mapping's own entry overrides one that was merged with <<.
		}
		if seen[name] {
			return nil, fmt.Errorf("%s is listed twice", p.key)
		}
		seen[name] = true

		d.given[key+"."+p.key] = &given{position: p.position, value: p.value}
		text, err := read(p.key, p.value)
		if err != nil {
			errs = append(errs, d.locate(key+"."+p.key, err))
		}
		entries[p.key] = text
	}
	return entries, errors.Join(errs...)
}

func (d *reader) word(_ string, v *value) (string, error) {
	if v.shape != scalar {
		return "", errNotScalar
	}
	return d.expand(v.text)
}

func (d *reader) url(_ string, v *value) (string, error) {
	if v.shape != scalar {
		return "", notScalar(v)
	}
	return d.recipient(v.text)
}

func (d *reader) header(name string, v *value) (string, error) {
	// A header such as Idempotency-Key sounds secret, but is not if its value has a placeholder.
	isSecret := webhook.IsSecretHeader(name) && placeholder.Parse(v.text).Names == nil

	switch {
	case v.shape != scalar:
		return "", notScalar(v)
	case isSecret:
		return d.secret(v.text)
	case isReference(v.text):
		return d.resolve(v.text)
	}
	return d.expand(v.text)
}

// decodeColumn decodes one entry of the key columns. It returns the name of the application's
// column, or a constant in single quotes.
func column(name string, v *value) (string, error) {
	constant := v.get("value")
	known := appfile.Columns()

	switch {
	case !slices.Contains(known, name):
		return "", fmt.Errorf("unknown column; write outlog's name before the colon: %s", strings.Join(known, ", "))
	case v.shape == scalar:
		return v.text, nil
	case len(v.pairs) == 1 && constant != nil && constant.shape == scalar:
		return "'" + constant.text + "'", nil
	}
	return "", errors.New("expected the name of a column, or { value: TEXT } for a constant")
}

// unexpandedPath matches syntax that a shell or an ORM would expand, but outlog does not: URLs,
// ~, connection strings, $NAME, %NAME%, wildcards and query parameters.
var notAPath = regexp.MustCompile(`^(\w\w+:|~|(?i:data source)=)|\$[A-Z]|%\w+%|\*|\?\w+=`)

// decodePath expands ${NAME} in a path, and resolves it against the file's directory. It
// refuses syntax that only a shell would expand, because outlog would wait for such a file for
// ever. A file that exists under exactly the given name is always accepted.
func (d *reader) path(text string, mustExist, pattern bool) (string, error) {
	literalPath := d.relative(text)
	if isEscaped(literalPath) {
		return "", errEscaped
	}
	if exists(literalPath) {
		return literalPath, nil
	}

	text, err := d.expand(text)
	path := d.relative(text)
	if err != nil {
		return path, err
	}

	isPlainGlob := pattern && !notAPath.MatchString(strings.ReplaceAll(text, "*", "x"))
	switch {
	case exists(path), d.service == Serve, isPlainGlob:
		return path, nil
	case notAPath.MatchString(text):
		return "", errNotAPath
	case mustExist:
		return "", fmt.Errorf("there is no file %s", path)
	}
	return path, nil
}

// isMangledByEscapes reports whether a missing file's path was probably written with
// backslashes between double quotes. YAML reads the \n in "C:\new" as a newline, and the
// library turns the \U in "C:\Users" into an invalid character.
func isEscaped(path string) bool {
	if _, err := os.Stat(path); err == nil {
		return false
	}

	isUnprintable := func(char rune) bool { return !unicode.IsGraphic(char) && !unicode.Is(unicode.Cf, char) }
	return strings.Contains(path, "\uFFFD") || strings.ContainsFunc(path, isUnprintable)
}

// mangledCommand matches a command such as "C:\tools\hook.cmd", in which YAML has turned the
// first backslash escape into white space.
var escapedStart = regexp.MustCompile(`^([A-Za-z]:|\.\.?)\p{Cc}`)

// resolvePath resolves a relative path from the file against the file's directory. A path from
// a flag or variable is returned unchanged.
func (d *reader) relative(path string) string {
	if !d.inFile {
		return path
	}
	return platform.FromDir(filepath.Dir(d.File), path)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// decodeCommand returns a program and its arguments. It expands variables only in the program's
// path, because a ${NAME} in an argument is meant for the command itself.
func (d *reader) command(v *value) (words []string, err error) {
	switch v.shape {
	case mapping:
		return nil, errors.New("expected a program and its arguments, as one string or as a list")
	case scalar:
		words, err = SplitWords(v.text)
		if err != nil {
			return words, err
		}
	}
	for _, item := range v.items {
		if item.shape != scalar {
			return nil, errors.New(spaceAfterColon)
		}
		words = append(words, item.text)
	}
	if len(words) == 0 || words[0] == "" {
		return words, errors.New("the command is empty")
	}

	words[0], err = d.expand(words[0])
	if err != nil {
		return words, err
	}
	if isEscaped(d.relative(words[0])) || escapedStart.MatchString(v.text) {
		return words, errEscaped
	}
	return words, nil
}

// SplitWords splits a command at white space. Single or double quotes keep words together. No
// shell is involved, so pipes and redirections are refused.
func SplitWords(command string) (words []string, err error) {
	var word strings.Builder
	var open rune
	inWord := false

	// The added space ends the last word.
	for _, r := range strings.TrimSpace(command) + " " {
		switch {
		case open != 0 && r == open:
			open = 0
		case open != 0:
			word.WriteRune(r)
		case r == '\'' || r == '"':
			open = r
			inWord = true
		case strings.ContainsRune("|&;<>`", r):
			return nil, fmt.Errorf("the command runs without a shell, so %c has no effect; put quotes around it, or write %s", r, throughShell)
		case r == '\\' && filepath.Separator != '\\':
			return nil, errors.New("the command runs without a shell, so a backslash escapes nothing; use quotes, or write the command as a list")
		case !strings.ContainsRune(" \t\r\n", r):
			word.WriteRune(r)
			inWord = true
		case inWord:
			words = append(words, word.String())
			inWord = false
			word.Reset()
		}
	}

	if open != 0 {
		return nil, fmt.Errorf("the quote %c is not closed", open)
	}
	return words, nil
}
