package run

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
)

// Error is something wrong in a configuration file.
type Error struct {
	File         string
	Line, Column int // from 1; 0: the whole file
	Text         string
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.File + ": " + e.Text
	}
	return fmt.Sprintf("%s:%d:%d: %s", e.File, e.Line, e.Column, e.Text)
}

// document is a parsed file with the location of each key.
type document struct {
	file   string
	values file
	places map[string]*token.Position // of keys, by their path, such as deliver.crm.webhook
	flags  map[string]string          // instead, of a command line
}

// at returns an error about the value at a path, or about the nearest thing above it
// that is there.
func (d *document) at(path, format string, args ...any) error {
	e := &Error{File: d.file, Text: path + ": " + fmt.Sprintf(format, args...)}
	if flag := d.flags[path]; flag != "" {
		e.File, e.Text = flag, fmt.Sprintf(format, args...)
	}
	for p, more := path, true; more; p, more = above(p) {
		if place := d.places[p]; place != nil {
			e.Line, e.Column = place.Line, place.Column
			break
		}
	}
	return e
}

func above(path string) (string, bool) {
	i := strings.LastIndexByte(path, '.')
	return path[:max(i, 0)], i >= 0
}

// parse reads a file's text.
func parse(name string, text []byte, options ...yaml.DecodeOption) (*document, error) {
	d := &document{file: name, places: map[string]*token.Position{}}
	text, err := d.plain(text)
	if err != nil {
		return nil, err
	}
	tree, err := parser.ParseBytes(text, 0)
	if err != nil {
		return nil, d.explain(err)
	}
	docs := slices.DeleteFunc(tree.Docs, func(doc *ast.DocumentNode) bool { return doc.Body == nil || doc.Body.Type() == ast.CommentType })
	switch len(docs) {
	case 0:
		return nil, &Error{File: name, Text: "the file is empty; it needs at least database and deliver"}
	case 1:
	default:
		place := docs[1].Body.GetToken().Position
		return nil, &Error{name, place.Line, place.Column, "a second document begins here; the file may have one"}
	}
	ast.Walk(spelling{}, docs[0].Body)
	d.index("", docs[0].Body)
	if err := yaml.NodeToValue(docs[0].Body, &d.values, options...); err != nil {
		return nil, d.explain(err)
	}
	return d, nil
}

// spelling keeps values as they were typed. YAML would turn the argument 010 into 8, and
// the header 1.10 into 1.1.
type spelling struct{}

// Visit is ast.Visitor.
func (s spelling) Visit(node ast.Node) ast.Visitor {
	switch n := node.(type) {
	case *ast.MappingValueNode:
		if kind := n.Value.Type(); kind == ast.IntegerType || kind == ast.FloatType {
			n.Value = ast.String(n.Value.GetToken()) // the decoder converts it for a field that is a number
		}
	case *ast.SequenceNode: // all lists of the file hold texts
		for i, item := range n.Values {
			if kind := item.Type(); kind == ast.IntegerType || kind == ast.FloatType || kind == ast.BoolType || item.GetToken().Type == token.NullType {
				n.Values[i] = ast.String(item.GetToken())
			}
		}
	}
	return s
}

// index records the locations of the keys below a node.
func (d *document) index(path string, node ast.Node) {
	if anchor, ok := node.(*ast.AnchorNode); ok {
		node = anchor.Value
	}
	mapping, ok := node.(ast.MapNode)
	if !ok {
		return
	}
	for pairs := mapping.MapRange(); pairs.Next(); {
		key := pairs.Key().GetToken()
		below := strings.TrimPrefix(path+"."+key.Value, ".")
		d.places[below] = key.Position
		d.index(below, pairs.Value())
	}
}

// confusing are characters that word processors and web pages put in the place of
// plain ones. YAML takes them for text.
var confusing = map[rune]string{'\u00A0': "a no-break space", '“': "a typographic quote", '”': "a typographic quote", '„': "a typographic quote",
	'‘': "a typographic quote", '’': "a typographic quote", '«': "a typographic quote", '»': "a typographic quote", '\u200B': "an invisible character"}

// plain returns the text without a byte order mark, or says which of its characters
// YAML would misunderstand.
func (d *document) plain(text []byte) ([]byte, error) {
	text = bytes.TrimPrefix(text, []byte("\uFEFF"))
	if bytes.HasPrefix(text, []byte{0xFF, 0xFE}) || bytes.HasPrefix(text, []byte{0xFE, 0xFF}) || bytes.IndexByte(text, 0) >= 0 {
		return nil, &Error{File: d.file, Text: "the file is not UTF-8 but, it seems, UTF-16; save it as UTF-8"}
	}
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if bytes.HasPrefix(line, []byte("```")) {
			return nil, &Error{d.file, number, 1, "this line framed an example on a page and is not YAML; remove it"}
		}
		for i, r := range string(line) {
			if r == '#' && (i == 0 || line[i-1] == ' ' || line[i-1] == '\t') {
				break // a comment may say anything
			}
			what := confusing[r]
			if r == utf8.RuneError && !bytes.HasPrefix(line[i:], []byte("\uFFFD")) {
				what = "a character that is not UTF-8"
			}
			if what != "" {
				return nil, &Error{d.file, number, utf8.RuneCount(line[:i]) + 1, "here is " + what + "; type a plain character"}
			}
		}
	}
	return text, nil
}

// explain turns an error of the YAML library into one for people.
func (d *document) explain(err error) error {
	e := &Error{File: d.file, Text: err.Error()}
	known, ok := errors.AsType[yaml.Error](err)
	if !ok {
		return e
	}
	e.Text = known.GetMessage()
	t := known.GetToken()
	if t == nil {
		return e
	}
	e.Line, e.Column = t.Position.Line, t.Position.Column
	switch err := err.(type) {
	case *yaml.UnknownFieldError:
		e.Text = d.unknown(t)
	case *yaml.TypeError:
		e.Text = fmt.Sprintf("%q is not %s", t.Value, kindOf(err.DstType))
	case *yaml.UnexpectedNodeTypeError:
		e.Text = fmt.Sprintf("here is a %s, where a %s belongs", err.Actual.YAMLName(), err.Expected.YAMLName())
		if form := forms[err.Expected]; form != "" {
			e.Text += ": " + form
		}
	case *yaml.SyntaxError:
		switch {
		case strings.Contains(e.Text, `'	'`):
			e.Text = "here is a tab; YAML takes only spaces at the beginning of a line"
		case strings.Contains(e.Text, "unexpected scalar value") || strings.Contains(e.Text, "alias"):
			e.Text += `; a value that begins with * needs quotes: "*"`
		case strings.Contains(e.Text, "not allowed in this context") && (t.Value == "env" || t.Value == "file"):
			e.Text = spaceAfterColon
		case strings.Contains(e.Text, "not allowed in this context"):
			e.Text = "this line is not indented like its neighbours: all keys of one mapping begin in the same column"
		case strings.Contains(e.Text, "unexpected key name"):
			e.Text = "here is no key with a value: write key: value, with a space after the colon"
		}
	}
	return e
}

// forms show the expected syntax of each kind of value.
var forms = map[ast.NodeType]string{ast.MappingType: "{ key: value }, or lines of key: value that are indented", ast.SequenceType: "[first, second]"}

func kindOf(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.Int, reflect.Int64:
		return "a number"
	}
	return "of the right kind"
}

// unknown returns the error for a key that is not allowed at its place.
func (d *document) unknown(key *token.Token) string {
	path := key.Value
	for p, place := range d.places {
		if place.Offset == key.Position.Offset {
			path = p
		}
	}
	parent, _ := above(path)
	known := keysAt(parent)
	text := "unknown key " + path
	if near := nearest(key.Value, known); near != "" {
		return text + "; did you mean " + near + "?"
	}
	if parent == "" && d.places["deliver"] != nil {
		text += "; if it is a target, indent it below deliver"
	}
	return text + "; here may be " + strings.Join(known, ", ")
}

// keysAt are the keys that a mapping may have.
func keysAt(path string) []string {
	t := reflect.TypeFor[file]()
	switch {
	case strings.HasPrefix(path, "deliver."):
		t = reflect.TypeFor[target]()
	case path == "nats":
		t = reflect.TypeFor[nats]()
	case path == "upstream":
		t = reflect.TypeFor[upstream]()
	case path == "collect":
		t = reflect.TypeFor[collect]()
	}
	var keys []string
	for _, f := range reflect.VisibleFields(t) {
		if !f.Anonymous {
			keys = append(keys, f.Tag.Get("yaml"))
		}
	}
	return keys
}

// synonyms are keys of similar programs, with the key that outlog has for them.
var synonyms = map[string]string{"url": "webhook", "db": "database", "targets": "deliver", "events": "types", "retries": "attempts"}

// nearest is the word that was probably meant, "" if none is near.
func nearest(typed string, words []string) (near string) {
	if word := synonyms[typed]; slices.Contains(words, word) {
		return word
	}
	least := len(typed)/3 + 2
	for _, w := range words {
		if n := distance(strings.ToLower(typed), w); n < least {
			near, least = w, n
		}
	}
	return near
}

// distance returns the edit distance between a and b.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			changed := diagonal
			if a[i] != b[j] {
				changed++
			}
			diagonal = row[j+1]
			row[j+1] = min(changed, diagonal+1, row[j]+1)
		}
	}
	return row[len(b)]
}
