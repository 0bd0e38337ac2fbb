package outbox

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/santhosh-tekuri/jsonschema/v6/kind"
	"golang.org/x/text/language"
	"golang.org/x/text/message"

	"outlog/internal/base/mediatype"
)

// Schema is one version of an event type's payload.
type Schema struct {
	// Type is the event type, as in Event.Type.
	Type string
	// Version is the schema version, starting at 1. The registered versions of a type must
	// be consecutive, but the lowest of them need not be 1.
	Version int
	// JSONSchema is the JSON Schema against which Append validates payloads of this
	// version. If empty, they are not validated. It is a single document in draft 2020-12,
	// unless its $schema names another draft. References to other documents are not
	// allowed.
	JSONSchema string
	// Upcast converts a payload of the previous version to this version. If nil, the
	// payload is used unchanged, which suits a version that only adds optional fields. It
	// must be a pure function, because it is called from several goroutines each time an
	// old event is read. See Upcaster.
	Upcast func(payload []byte) ([]byte, error)
}

// Registry contains the schema versions of event types. Events of a type that is not
// registered are not validated. A Registry is immutable and safe for concurrent use.
type Registry struct{ types map[string][]version }

// compiledSchema is a registered Schema with its compiled JSON Schema.
type version struct {
	Schema
	compiled *jsonschema.Schema // It is nil if payloads are not validated.
}

// NewRegistry returns a registry of these schemas, in any order.
//
// It returns ErrInvalidSchema for an invalid name or version, a duplicate version, a gap
// between versions, or a JSON Schema that does not compile.
func NewRegistry(schemas ...Schema) (*Registry, error) {
	r := &Registry{types: map[string][]version{}}
	for _, s := range schemas {
		compiled, err := compile(s)
		if err != nil {
			return nil, fmt.Errorf("%w: %s version %d: %w", ErrInvalidSchema, s.Type, s.Version, err)
		}
		r.types[s.Type] = append(r.types[s.Type], version{s, compiled})
	}

	for t, list := range r.types {
		slices.SortFunc(list, func(a, b version) int { return a.Version - b.Version })
		for i, v := range list {
			if want := list[0].Version + i; v.Version != want {
				return nil, fmt.Errorf("%w: %s has version %d where %d is expected; "+
					"register each version once, without gaps", ErrInvalidSchema, t, v.Version, want)
			}
		}
	}
	return r, nil
}

// compileSchema checks a Schema, and compiles its JSON Schema. It returns nil if there is none.
func compile(s Schema) (*jsonschema.Schema, error) {
	if err := checkName("Type", s.Type, MaxNameBytes); err != nil {
		return nil, err
	}
	if s.Version < 1 || s.Version > maxSchemaVersion {
		return nil, fmt.Errorf("versions are 1 to %d", maxSchemaVersion)
	}
	if s.JSONSchema == "" {
		return nil, nil
	}

	document, err := jsonschema.UnmarshalJSON(strings.NewReader(s.JSONSchema))
	if err != nil {
		return nil, err
	}

	const url = "outlog:schema"
	c := jsonschema.NewCompiler()
	c.UseLoader(jsonschema.SchemeURLLoader{}) // An empty loader forbids references to other documents.
	if err := c.AddResource(url, document); err != nil {
		return nil, err
	}
	return c.Compile(url)
}

// Upcaster builds a function for Schema.Upcast from convert, which works on decoded
// payloads. Numbers stay exact, even if Old is a map or an any. There, a number that does
// not fit a float64 is decoded as a json.Number. An example is an integer above 2^53.
func Upcaster[Old, New any](convert func(Old) (New, error)) func([]byte) ([]byte, error) {
	return func(payload []byte) ([]byte, error) {
		var before Old
		if err := decodeExact(payload, &before); err != nil {
			return nil, err
		}
		after, err := convert(before)
		if err != nil {
			return nil, err
		}
		return json.Marshal(after)
	}
}

// Has reports whether versions of a type are registered.
func (r *Registry) Has(eventType string) bool { return r != nil && r.types[eventType] != nil }

// Upcast returns a copy of e whose payload and SchemaVersion are converted to the newest
// registered version. It changes neither e nor the log. An event whose type is not
// registered is returned unchanged.
//
// It returns ErrUnknownVersion, or the error of an upcaster.
func (r *Registry) Upcast(e *Record) (Record, error) {
	if !r.Has(e.Type) {
		return *e, nil
	}
	list, err := r.from(e.Type, e.SchemaVersion)
	if err != nil {
		return *e, err
	}

	out := *e
	for _, v := range list[1:] {
		out.SchemaVersion = v.Version
		if v.Upcast == nil {
			continue
		}

		// The upcaster gets a copy, because other goroutines share the record.
		payload, err := v.Upcast(bytes.Clone(out.Payload))
		if err != nil {
			return *e, fmt.Errorf("upcast %s %s to version %d: %w", e.Type, e.EventID, v.Version, err)
		}
		out.Payload = payload
	}
	return out, nil
}

// versionsFrom returns the schemas of a registered type, from the given version to the newest.
func (r *Registry) from(eventType string, v int) ([]version, error) {
	list := r.types[eventType]
	at := v - list[0].Version
	if at < 0 || at >= len(list) {
		return nil, fmt.Errorf("%w: %s is of version %d, this program knows %d to %d", ErrUnknownVersion,
			eventType, v, list[0].Version, list[len(list)-1].Version)
	}
	return list[at:], nil
}

// newestVersion returns a type's highest schema version, or 0 if the type is not registered.
func (r *Registry) newest(eventType string) int {
	if !r.Has(eventType) {
		return 0
	}
	list := r.types[eventType]
	return list[len(list)-1].Version
}

// validate checks an event's payload against the JSON Schema of its type and version, if it has one.
func (r *Registry) check(e *Event) error {
	if !r.Has(e.Type) {
		return nil
	}

	list, err := r.from(e.Type, e.SchemaVersion)
	if err != nil {
		return err
	}
	if list[0].compiled == nil {
		return nil
	}

	if !mediatype.IsJSON(e.ContentType) {
		return refuse("ContentType", e.ContentType, "is not JSON, which the schema of %s describes", e.Type)
	}
	payload, err := jsonschema.UnmarshalJSON(bytes.NewReader(e.Payload))
	if err != nil {
		return err
	}
	if path, found := longNumber(payload); found {
		return &SchemaError{
			Type:    e.Type,
			Version: e.SchemaVersion,
			Field:   pointer(path),
			Reason:  fmt.Sprintf("is a number with more than %d digits", maxDigits),
		}
	}

	err = list[0].compiled.Validate(payload)
	if wrong, ok := errors.AsType[*jsonschema.ValidationError](err); ok {
		return schemaError(e, wrong)
	}
	return err
}

// findHugeNumber searches decoded JSON for a number that has more than maxNumberDigits when it is
// written without an exponent, and returns its path. The validator uses exact arithmetic, so a number
// such as 1e999999999 could block all writers, or crash the process.
func longNumber(value any) (path []string, found bool) {
	switch value := value.(type) {
	case json.Number:
		return nil, estimateDigits(value) > maxDigits
	case []any:
		for i, element := range value {
			if path, found := longNumber(element); found {
				return append([]string{strconv.Itoa(i)}, path...), true
			}
		}
	case map[string]any:
		for name, element := range value {
			if path, found := longNumber(element); found {
				return append([]string{name}, path...), true
			}
		}
	}
	return nil, false
}

// estimateDigits returns roughly how many digits a number has when it is written without an exponent.
func estimateDigits(number json.Number) int {
	i := strings.IndexAny(string(number), "eE")
	if i <= 0 {
		return len(number)
	}

	// If the exponent is out of range, Atoi returns the largest int.
	exponent, _ := strconv.Atoi(strings.TrimLeft(string(number[i+1:]), "+-"))
	return max(len(number), exponent)
}

// newSchemaError converts the validator's error. It reports the innermost cause of the first problem.
func schemaError(e *Event, wrong *jsonschema.ValidationError) error {
	for len(wrong.Causes) > 0 {
		wrong = wrong.Causes[0]
	}

	// For a missing or unexpected property, point to the property instead of its object.
	field := slices.Clone(wrong.InstanceLocation)
	switch k := wrong.ErrorKind.(type) {
	case *kind.Required:
		field = append(field, k.Missing[0])
	case *kind.AdditionalProperties:
		field = append(field, k.Properties[0])
	}

	return &SchemaError{
		Type:    e.Type,
		Version: e.SchemaVersion,
		Field:   pointer(field),
		Reason:  wrong.ErrorKind.LocalizedString(message.NewPrinter(language.English)),
	}
}

// jsonPointer formats a path in a JSON document as a JSON Pointer.
func pointer(tokens []string) string {
	var b strings.Builder
	for _, t := range tokens {
		b.WriteString("/" + strings.NewReplacer("~", "~0", "/", "~1").Replace(t))
	}
	return b.String()
}
