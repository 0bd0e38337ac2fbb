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

func registry(t testing.TB, schemas ...outbox.Schema) *outbox.Registry {
	r, err := outbox.NewRegistry(schemas...)
	require.NoError(t, err)
	return r
}

// TestAppendChecksTheSchema: a payload that is not as its version's schema says
// is refused with the field, and the caller's transaction goes on.
func TestAppendChecksTheSchema(t *testing.T) {
	db, log := open(t, store.Options{})
	log.Use(registry(t, outbox.Schema{Type: "Paid", Version: 2, JSONSchema: paidSchema}))
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		appendOf := func(e outbox.Event) error {
			e.AggregateType, e.AggregateID = "order", "o"
			_, err := log.Append(t.Context(), tx, e)
			return err
		}
		for payload, field := range map[string]string{
			`{}`:                              "/sum",
			`{"sum": {}, "note": 1}`:          "/note",
			`{"sum": 3}`:                      "/sum",
			`{"sum": {"cents/all": "three"}}`: "/sum/cents~1all",
			`[]`:                              "",
			// Payloads that would hold up all writers, or end the process.
			`{"sum": {"cents/all": 1e1000001}}`:  "/sum/cents~1all",
			`[1, 1E-99999999999999999999]`:       "/1",
			`[` + strings.Repeat("7", 500) + `]`: "/0",
		} {
			err := appendOf(outbox.Event{Type: "Paid", Payload: []byte(payload)})
			wrong, ok := errors.AsType[*outbox.SchemaError](err)
			require.True(t, ok, "%s: %v", payload, err)
			require.ErrorIs(t, err, outbox.ErrInvalidEvent)
			require.Equal(t, [3]any{"Paid", 2, field}, [3]any{wrong.Type, wrong.Version, wrong.Field}, payload)
			require.NotEmpty(t, wrong.Reason)
		}
		require.ErrorContains(t, appendOf(outbox.Event{Type: "Paid", ContentType: "text/plain", Payload: []byte(`{"sum": {}}`)}), "is not JSON")
		for _, v := range []int{1, 3} {
			require.ErrorIs(t, appendOf(outbox.Event{Type: "Paid", SchemaVersion: v, Payload: []byte(`{"sum": {}}`)}), outbox.ErrUnknownVersion)
		}
		require.NoError(t, appendOf(outbox.Event{Type: "Other", SchemaVersion: 9, Payload: []byte(`[]`)}), "the type is not registered")
		return appendOf(outbox.Event{Type: "Paid", Payload: []byte(`{"sum": {"cents/all": 3e+308}}`)})
	}))
	list, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	require.Equal(t, []int{9, 2}, []int{list[0].SchemaVersion, list[1].SchemaVersion}, "0 is the newest registered version")
	require.Len(t, list, 2)
}

// TestUpcastLeadsThroughTheChain: from each version to the newest, past one
// without an upcaster, and the record stays as it was.
func TestUpcastLeadsThroughTheChain(t *testing.T) {
	type v1 struct{ Name string }
	type v2 struct{ First, Last string }
	r := registry(t,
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
	for from, payload := range map[int]string{1: `{"Name":"ab"}`, 3: `{"First":"a","Last":"b"}`} {
		e := outbox.Record{Type: "Joined", SchemaVersion: from, Payload: []byte(payload)}
		up, err := r.Upcast(&e)
		require.NoError(t, err)
		require.Equal(t, `["First":"a","Last":"b"]`, string(up.Payload))
		require.Equal(t, 4, up.SchemaVersion)
		require.Equal(t, payload, string(e.Payload))
	}
	_, err := r.Upcast(&outbox.Record{Type: "Joined", SchemaVersion: 1, Payload: []byte(`{}`)})
	require.ErrorContains(t, err, "cannot upcast")
	_, err = r.Upcast(&outbox.Record{Type: "Joined", SchemaVersion: 5})
	require.ErrorIs(t, err, outbox.ErrUnknownVersion)
	up, err := r.Upcast(&outbox.Record{Type: "Left", SchemaVersion: 5})
	require.NoError(t, err)
	require.Equal(t, 5, up.SchemaVersion)
}

// TestAppendedAgainInANewerVersion: an event that the log holds in an older version
// is found by a program that writes a newer one, if it says the same there.
func TestAppendedAgainInANewerVersion(t *testing.T) {
	db, log := open(t, store.Options{})
	schemas := []outbox.Schema{{Type: "Paid", Version: 1}, {Type: "Paid", Version: 2}, {Type: "Paid", Version: 3, Upcast: func(p []byte) ([]byte, error) {
		return fmt.Appendf(nil, `{"sum":%s}`, p), nil
	}}}
	e := outbox.Event{ID: db.NewID(), AggregateType: "order", AggregateID: "o", Type: "Paid"}
	for i, payload := range []string{`7`, `7`, `{"sum":7}`} {
		log.Use(registry(t, schemas[:i+1]...))
		e.Payload = []byte(payload)
		out, err := add(t, db, log, e)
		require.NoError(t, err)
		require.EqualValues(t, 1, out[0].Position)
	}
	e.Payload = []byte(`{"sum":8}`)
	_, err := add(t, db, log, e)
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
		_, err := outbox.NewRegistry(schemas...)
		require.ErrorIs(t, err, outbox.ErrInvalidSchema, name)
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
