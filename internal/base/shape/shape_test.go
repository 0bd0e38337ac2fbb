package shape_test

import (
	"encoding/json"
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

	require.Equal(t, "[{Carts.*.Qty Carts.*.Count}]", fmt.Sprint(renames))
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
