package shape_test

import (
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/shape"
)

func TestShapeHasTheKeysOfEncodingJSON(t *testing.T) {
	type customer struct{ ID, Name, City int }
	type order struct {
		ID    int
		Place int `json:"City"`
	}
	type note struct{ Text int }
	type payload struct {
		customer
		*order
		note    `json:"note"`
		Name    string
		Skipped int `json:"-"`
		//lint:ignore SA5008 encoding/json names this field "-".
		Dash    int `json:"-,"`
		private int
	}
	encoded, err := json.Marshal(payload{order: &order{}, private: 1})
	require.NoError(t, err)
	var object map[string]any
	require.NoError(t, json.Unmarshal(encoded, &object))

	fields := shape.Encoded(reflect.TypeFor[payload]())

	require.Equal(t, slices.Sorted(maps.Keys(object)), slices.Sorted(maps.Keys(fields)))
}

func TestEmbedHasTheKeysOfEncodingJSON(t *testing.T) {
	type address struct{ Street, City int }

	// The tags are not in the source of a type, because linters refuse some of them.
	for _, tag := range []string{"", ",embed", "to,embed", ",embed,omitzero", ",omitempty", "to", "-", "-,", "a b", `a"b`, ",inline"} {
		for _, value := range []any{address{1, 2}, &address{1, 2}, 7, map[int]int{1: 2}, map[string]int{"other": 1}, jsontext.Value(`{"other": 1}`)} {
			payload := reflect.New(reflect.StructOf([]reflect.StructField{
				{Name: "City", Type: reflect.TypeFor[int]()},
				{Name: "To", Type: reflect.TypeOf(value), Tag: reflect.StructTag(fmt.Sprintf("json:%q", tag))},
			})).Elem()
			payload.Field(1).Set(reflect.ValueOf(value))
			encoded, err := json.Marshal(payload.Interface())
			require.NoError(t, err)
			var object map[string]any
			require.NoError(t, json.Unmarshal(encoded, &object))
			delete(object, "other") // A key of a map is no field.

			fields := shape.Encoded(payload.Type())

			require.Equal(t, slices.Sorted(maps.Keys(object)), slices.Sorted(maps.Keys(fields)), "%T with the tag %s", value, tag)
		}
	}
}

type (
	marshalerTo     struct{ Cents int }
	textAppender    struct{ Cents int }
	unmarshalerFrom struct{ Cents int }
)

func (marshalerTo) MarshalJSONTo(*jsontext.Encoder) error          { return nil }
func (textAppender) AppendText(text []byte) ([]byte, error)        { return text, nil }
func (*unmarshalerFrom) UnmarshalJSONFrom(*jsontext.Decoder) error { return nil }

func TestTypeWithItsOwnMethodHasNoShape(t *testing.T) {
	require.Nil(t, shape.Encoded(reflect.TypeFor[marshalerTo]()))
	require.Nil(t, shape.Encoded(reflect.TypeFor[textAppender]()))
	require.Nil(t, shape.Decoded(reflect.TypeFor[unmarshalerFrom]()))
	require.NotNil(t, shape.Encoded(reflect.TypeFor[unmarshalerFrom]()))
}

func TestSecondRenameAffectsTheOldestEvents(t *testing.T) {
	type (
		amount  struct{ Amount int }
		both    struct{ Amount, Cents int }
		cents   struct{ Cents int }
		neither struct{ Note bool }
		total   struct{ Total int }
	)
	affectsOldest := func(history ...any) bool {
		var recorded []shape.Shape
		for _, payload := range history {
			recorded = append(recorded, shape.Encoded(reflect.TypeOf(payload)))
		}
		renames := shape.Decoded(reflect.TypeFor[total]()).Renames(recorded)
		return slices.ContainsFunc(renames, func(r shape.Rename) bool { return r.Affects(map[string]any{"Amount": 5.0}) })
	}

	require.True(t, affectsOldest(amount{}, cents{}))
	require.True(t, affectsOldest(amount{}, both{}, cents{}))
	require.False(t, affectsOldest(struct {
		amount
		neither
	}{}, neither{}, struct {
		cents
		neither
	}{}), "Amount was gone before Cents came")
}

func TestRenameInAListAndAMap(t *testing.T) {
	type before struct {
		Carts map[string][]struct{ Qty int }
	}
	type after struct {
		Carts map[string][]struct{ Count int }
	}
	decode := func(text string) (payload any) {
		require.NoError(t, json.Unmarshal([]byte(text), &payload))
		return payload
	}

	renames := shape.Decoded(reflect.TypeFor[after]()).Renames([]shape.Shape{shape.Encoded(reflect.TypeFor[before]())})

	require.Len(t, renames, 1)
	require.Equal(t, "Carts.*.Qty", renames[0].Lost.String())
	require.Equal(t, "Carts.*.Count", renames[0].Gained.String())
	require.True(t, renames[0].Affects(decode(`{"Carts": {"ada": [{"Qty": 0}, {"Qty": 2}]}}`)))
	require.False(t, renames[0].Affects(decode(`{"Carts": {"ada": [{"Qty": 0}]}}`)))
	require.False(t, renames[0].Affects(decode(`{"Carts": {"ada": [{"Count": 2}]}}`)))
}

func TestShapeOfALargeGraphIsLimited(t *testing.T) {
	// Each level has three fields of the level below, which makes about 10,000 paths.
	level := reflect.TypeFor[int]()
	for range 8 {
		var fields []reflect.StructField
		for i := range 3 {
			fields = append(fields, reflect.StructField{Name: fmt.Sprint("F", i), Type: reflect.PointerTo(level)})
		}
		level = reflect.StructOf(fields)
	}

	encoded, err := json.Marshal(shape.Encoded(level))

	require.NoError(t, err)
	require.Less(t, len(encoded), 50_000)
	require.True(t, shape.Encoded(level).Below("F0").Has("F2"))
}
