package settings

import (
	"cmp"
	"slices"
	"strings"

	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/source/capture"
)

// Service is a command that runs a node.
type Service string

// The services.
const (
	Run   Service = "run"
	Serve Service = "serve"
)

// Type says how the text of a setting is read. In the file, ${NAME} is expanded in every
// type except Literal and Expression, and except in the arguments of a command.
type Type int

// The types, each with the Go type of its field.
const (
	Text        Type = iota // string
	Literal                 // string
	Expression              // string; a jq expression
	Path                    // string; in the file, relative to the file's directory
	File                    // string; a Path that must exist
	Servers                 // string; URLs of NATS servers, separated by commas
	Recipient               // string; a URL, env:NAME or file:PATH
	Destination             // kind.Target; like Recipient, or a mapping with TargetKeys, or a command if that is one of them
	Referable               // string; any text, env:NAME or file:PATH
	Secret                  // string; in the file only env:NAME, file:PATH or ${NAME}
	Choice                  // string; one of Values
	Bool                    // bool, or *bool where "not set" matters
	Int                     // int or int64
	Size                    // int64
	Duration                // time.Duration
	Command                 // []string; a list, or one string that is split into words
	Headers                 // map[string]string
	Methods                 // map[string]string; a single value is the entry "*"
	Columns                 // map[string]string
	Renames                 // map[string]string
	Queries                 // map[string]string
	Tables                  // []capture.Spec
)

// Row describes one setting.
type Row struct {
	Key  string  // in outlog.yaml, such as nats.url; "" if the setting is only a flag
	Flag string  // without dashes; "" if the setting is only a key
	Arg  string  // placeholder for the flag's value in --help
	Only Service // "" if both services have the setting

	// Shared makes run read the same variable as serve, OUTLOG_FLAG. Without it run reads
	// OUTLOG_RUN_FLAG. Never set it on an existing row: a variable that was meant for serve
	// would begin to change installations of run.
	Shared bool
	// NoVariable is for flags that apply to a single start.
	NoVariable bool
	// Indirect lets the flag and the variable of a Secret be file:PATH or env:NAME too. Never set
	// it on an existing row, whose secret may begin like that.
	Indirect bool
	Pattern  bool // a Path that may have *

	Type     Type
	List     bool     // a list of values of Type, or a single one; the field is a []string
	Values   []string // of a Choice
	Min, Max string   // written like a value; "" for no limit
	Off      string   // a value outside the range that turns the feature off

	// TargetKeys are the keys of a target that a Destination takes.
	TargetKeys []string

	Default   string // written like a value, and stored in the field
	Otherwise string // describes what applies if there is no Default and the field stays zero

	Help string // whole sentences

	// Field returns a pointer to the field that receives the value.
	Field func(*Config) any
	// Table replaces Field in the rows of a captured table.
	Table func(*capture.Spec) any

	// The rest is for settings of targets. A reload applies these, and no others.

	// Target replaces Field. It may also return a func(string) error that parses the value.
	Target func(*deliver.Spec) any
	// Mapping lets the value also be a mapping, and returns the field for that form.
	Mapping func(*deliver.Spec) *map[string]string
	// New makes the row a kind of target. Each target has exactly one such key.
	New func(dir string) kind.Target
	// Kinds lists the kinds of target that have the setting; nil means all.
	Kinds []string
}

// Rows returns the rows of a service, without those of targets.
func Rows(s Service) []*Row {
	var rows []*Row
	for i := range table {
		if r := &table[i]; r.Only == "" || r.Only == s {
			rows = append(rows, r)
		}
	}
	return rows
}

// Variable returns the environment variable from which a service reads the setting, or "".
func (r *Row) Variable(s Service) string {
	name := strings.ToUpper(strings.ReplaceAll(r.Flag, "-", "_"))
	switch {
	case r.Flag == "", r.NoVariable, r.Only != "" && r.Only != s:
		return ""
	case s == Serve || r.Shared:
		return "OUTLOG_" + name
	}
	return "OUTLOG_RUN_" + name
}

// name identifies the row in a Config: its key, or else its flag with dashes.
func (r *Row) name() string { return cmp.Or(r.Key, "--"+r.Flag) }

// appliesTo reports whether a kind of target has the setting.
func (r *Row) appliesTo(kind string) bool {
	if r.New != nil {
		return r.Key == kind
	}
	return r.Kinds == nil || slices.Contains(r.Kinds, kind)
}

// isMapping reports whether a value, which may be nil, is for the field of Mapping.
func (r *Row) isMapping(g *given) bool {
	return r.Mapping != nil && g != nil && g.value.shape == mapping && !isSplitReference(g.value)
}

// Range describes the allowed values in words, or returns "".
func (r *Row) Range() (text string) {
	switch {
	case len(r.Values) > 0:
		return either(r.Values)
	case r.Min != "" && r.Max != "":
		text = r.Min + " to " + r.Max
	case r.Min != "":
		text = "at least " + r.Min
	}
	if r.Off != "" {
		text += ", or " + r.Off
	}
	return text
}

// either joins words as "a, b or c".
func either(words []string) string {
	last := len(words) - 1
	if last == 0 {
		return words[0]
	}
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// keysBelow returns the keys that a mapping of the file may have; "" is the top level.
func keysBelow(section string) (keys []string) {
	for _, r := range Rows(Run) {
		key, ok := r.Key, r.Key != ""
		if section != "" {
			key, ok = strings.CutPrefix(key, section+".")
		}
		if key, _, _ = strings.Cut(key, "."); ok && !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	if section == "" {
		keys = append(keys, deliverKey)
	}
	return keys
}

// Keys returns every key of the file. The keys of a target are listed as deliver.NAME.key,
// and those of a captured table as capture.TABLE.key.
func Keys() (keys []string) {
	for _, r := range Rows(Run) {
		if r.Key != "" {
			keys = append(keys, r.Key)
		}
		for _, key := range r.TargetKeys {
			keys = append(keys, keyBelow(r.Key, key))
		}
	}
	for _, key := range captureKeys() {
		keys = append(keys, CaptureKey("TABLE", key))
	}
	for _, key := range targetKeys() {
		keys = append(keys, deliverKey+".NAME."+key)
	}
	return keys
}
