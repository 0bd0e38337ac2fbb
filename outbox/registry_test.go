package outbox_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

const paidSchema = `{"type": "object", "required": ["sum"], "additionalProperties": false,
	"properties": {"sum": {"type": "object", "properties": {"cents/all": {"type": "integer"}}}}}`

func newRegistry(t testing.TB, schemas ...outbox.Schema) *outbox.Registry {
	r, err := outbox.NewRegistry(schemas...)
	require.NoError(t, err)
	return r
}

// All events share one transaction, which must stay usable after each refusal.
func TestAppendChecksTheSchema(t *testing.T) {
	const registeredVersion, otherTypesVersion = 2, 9
	f := newLogFixture(t, store.Options{})
	f.log.Use(newRegistry(t, outbox.Schema{Type: "Paid", Version: registeredVersion, JSONSchema: paidSchema}))
	validPayload := []byte(`{"sum": {}}`)
	violations := map[string]struct{ payload, wantField string }{
		"missing field": {payload: `{}`, wantField: "/sum"},
		"unknown field": {payload: `{"sum": {}, "note": 1}`, wantField: "/note"},
		"wrong type":    {payload: `{"sum": 3}`, wantField: "/sum"},
		"nested field":  {payload: `{"sum": {"cents/all": "three"}}`, wantField: "/sum/cents~1all"},
		"no object":     {payload: `[]`, wantField: ""},

		// Validating these numbers would block all writers, or end the process.
		"huge exponent": {payload: `{"sum": {"cents/all": 1e1000001}}`, wantField: "/sum/cents~1all"},
		"tiny exponent": {payload: `[1, 1E-99999999999999999999]`, wantField: "/1"},
		"many digits":   {payload: `[` + strings.Repeat("7", 500) + `]`, wantField: "/0"},
	}

	require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
		tryAppend := func(e outbox.Event) error {
			e.AggregateType, e.AggregateID = "order", "o"
			_, err := f.log.Append(t.Context(), tx, e)
			return err
		}

		for name, tc := range violations {
			err := tryAppend(outbox.Event{Type: "Paid", Payload: []byte(tc.payload)})

			var schemaErr *outbox.SchemaError
			require.ErrorAs(t, err, &schemaErr, name)
			require.ErrorIs(t, err, outbox.ErrInvalidEvent, name)
			require.Equal(t, "Paid", schemaErr.Type, name)
			require.Equal(t, registeredVersion, schemaErr.Version, name)
			require.Equal(t, tc.wantField, schemaErr.Field, name)
			require.NotEmpty(t, schemaErr.Reason, name)
		}

		err := tryAppend(outbox.Event{Type: "Paid", ContentType: "text/plain", Payload: validPayload})
		require.ErrorContains(t, err, "is not JSON")

		for _, version := range []int{registeredVersion - 1, registeredVersion + 1} {
			err := tryAppend(outbox.Event{Type: "Paid", SchemaVersion: version, Payload: validPayload})
			require.ErrorIs(t, err, outbox.ErrUnknownVersion)
		}

		err = tryAppend(outbox.Event{Type: "Other", SchemaVersion: otherTypesVersion, Payload: []byte(`[]`)})
		require.NoError(t, err, "an unregistered type is not checked")

		return tryAppend(outbox.Event{Type: "Paid", Payload: []byte(`{"sum": {"cents/all": 3e+308}}`)})
	}))

	rows := f.readAll(t)
	require.Len(t, rows, 2)
	require.Equal(t, otherTypesVersion, rows[0].SchemaVersion)
	require.Equal(t, registeredVersion, rows[1].SchemaVersion, "the default is the newest registered version")
}

// Version 2 splits the name, version 3 has no upcaster, and version 4 replaces braces with brackets.
func TestUpcast(t *testing.T) {
	type v1 struct{ Name string }
	type v2 struct{ First, Last string }
	schemas := newRegistry(t,
		outbox.Schema{Type: "Joined", Version: 4, Upcast: func(p []byte) ([]byte, error) {
			p[0] = '[' // it may change what it is given
			return append(append([]byte(`[`), p[1:len(p)-1]...), ']'), nil
		}},
		outbox.Schema{Type: "Joined", Version: 1},
		outbox.Schema{Type: "Joined", Version: 3},
		outbox.Schema{Type: "Joined", Version: 2, Upcast: outbox.Upcaster(func(o v1) (v2, error) {
			if o.Name == "" {
				return v2{}, errors.New("cannot upcast")
			}
			return v2{First: o.Name[:1], Last: o.Name[1:]}, nil
		})},
	)

	for version, payload := range map[int]string{1: `{"Name":"ab"}`, 3: `{"First":"a","Last":"b"}`} {
		t.Run(fmt.Sprint("reaches the newest version from ", version), func(t *testing.T) {
			original := outbox.Record{Type: "Joined", SchemaVersion: version, Payload: []byte(payload)}

			got, err := schemas.Upcast(&original)

			require.NoError(t, err)
			require.Equal(t, `["First":"a","Last":"b"]`, string(got.Payload))
			require.Equal(t, 4, got.SchemaVersion)
			require.Equal(t, payload, string(original.Payload), "the original is not touched")
		})
	}

	t.Run("returns the error of an upcaster", func(t *testing.T) {
		_, err := schemas.Upcast(&outbox.Record{Type: "Joined", SchemaVersion: 1, Payload: []byte(`{}`)})

		require.ErrorContains(t, err, "cannot upcast")
	})

	t.Run("refuses an unknown version", func(t *testing.T) {
		_, err := schemas.Upcast(&outbox.Record{Type: "Joined", SchemaVersion: 5})

		require.ErrorIs(t, err, outbox.ErrUnknownVersion)
	})

	t.Run("ignores an unregistered type", func(t *testing.T) {
		got, err := schemas.Upcast(&outbox.Record{Type: "Left", SchemaVersion: 5})

		require.NoError(t, err)
		require.Equal(t, 5, got.SchemaVersion)
	})
}

// An event in a newer schema version is a repeat if it equals the stored event after upcasting.
func TestAppendedAgainInANewerVersion(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	wrapInSum := func(payload []byte) ([]byte, error) { return fmt.Appendf(nil, `{"sum":%s}`, payload), nil }
	schemas := []outbox.Schema{
		{Type: "Paid", Version: 1},
		{Type: "Paid", Version: 2},
		{Type: "Paid", Version: 3, Upcast: wrapInSum},
	}
	e := outbox.Event{ID: f.db.NewID(), AggregateType: "order", AggregateID: "o", Type: "Paid"}

	for i, payload := range []string{`7`, `7`, `{"sum":7}`} {
		f.log.Use(newRegistry(t, schemas[:i+1]...))
		e.Payload = []byte(payload)
		appended := f.append(t, e)
		require.EqualValues(t, 1, appended[0].Position)
	}

	e.Payload = []byte(`{"sum":8}`)
	_, err := f.tryAppend(t, e)
	require.ErrorIs(t, err, outbox.ErrEventConflict)
}

func TestNewRegistryRefuses(t *testing.T) {
	for name, schemas := range map[string][]outbox.Schema{
		"twice":     {{Type: "A", Version: 1}, {Type: "A", Version: 1}},
		"gap":       {{Type: "A", Version: 1}, {Type: "A", Version: 3}},
		"no type":   {{Version: 1}},
		"version":   {{Type: "A"}},
		"not JSON":  {{Type: "A", Version: 1, JSONSchema: `{`}},
		"no schema": {{Type: "A", Version: 1, JSONSchema: `{"type": "number or so"}`}},
		"elsewhere": {{Type: "A", Version: 1, JSONSchema: `{"$ref": "file:///etc/schema.json"}`}},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := outbox.NewRegistry(schemas...)

			require.ErrorIs(t, err, outbox.ErrInvalidSchema)
		})
	}
}

// ExampleRegistry_Upcast: version 1 had one price, version 2 has a currency.
func ExampleRegistry_Upcast() {
	type v1 struct{ Price int }
	type v2 struct {
		Cents    int
		Currency string
	}
	r, err := outbox.NewRegistry(
		outbox.Schema{Type: "Priced", Version: 1},
		outbox.Schema{Type: "Priced", Version: 2, Upcast: outbox.Upcaster(func(o v1) (v2, error) {
			return v2{Cents: 100 * o.Price, Currency: "EUR"}, nil
		})},
	)
	if err != nil {
		panic(err)
	}
	e, err := r.Upcast(&outbox.Record{Type: "Priced", SchemaVersion: 1, Payload: json.RawMessage(`{"Price": 3}`)})
	if err != nil {
		panic(err)
	}
	fmt.Println(e.SchemaVersion, string(e.Payload))
	// Output: 2 {"Cents":300,"Currency":"EUR"}
}
