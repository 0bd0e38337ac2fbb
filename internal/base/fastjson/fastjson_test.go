package fastjson

import (
	"encoding/json"
	"fmt"
	"math"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

type embedded struct{ E, K int }

// everyKind has a field for each rule of encoding/json.
type everyKind struct {
	embedded
	A any
	B []byte
	C [2]byte
	D time.Duration
	F float32
	G *bool
	H map[int]string
	I int64
	J int8   `json:",string"`
	K string `json:"k_k"`
	L []everyKind
	M map[string]embedded
	N json.Number
	O embedded `json:",inline"`
	P *everyKind
	Q string `json:",string"`
	R json.RawMessage
	S string
	T time.Time
	U uint16
	V netip.Addr
	W map[string]any
	X int     `json:"-"`
	Y float64 `json:",string"`
	Z *bool   `json:",string"`

	hadNaN bool // see replaceNaNs
}

// FuzzUnmarshal: a handler gets what encoding/json would give it, or its error.
func FuzzUnmarshal(f *testing.F) {
	for _, value := range []string{`null`, `true`, `1`, `-0`, `1.0`, `1e2`, `1e39`, `1e999`, `01`, `20496382304121724020`, `""`, `"1"`, `"+1"`, `"01"`,
		`"0x1p2"`, `"NaN"`, `"null"`, `"true"`, `"\"a\""`, `"YQ=="`, `"YQ\n=="`, `"\ud800x"`, "\"\xff\"", `"::1"`, `"2026-01-02T03:04:05Z"`, `"2026-01-02T3:04:05,1+24:00"`,
		`"\u0032026-01-02T03:04:05Z"`, `[]`, `[1, 2, 3]`, `[{"i":1}]`, `{}`, `{"e":1}`, `{"1":"a","+2":null}`, `{"a":{"e":1},"a":{"k":2}}`} {
		for _, name := range append(strings.Split("abcdefghijklmnopqrstuvwxyzſ", ""), "K_K", "kk", "k-k") {
			f.Add(name, []byte(value))
		}
	}
	f.Fuzz(func(t *testing.T, name string, value []byte) {
		sameAsStandard[any](t, value)
		sameAsStandard[everyKind](t, value)
		for _, form := range []string{`{%q:%s}`, `{%q:%s,%[1]q:null}`, `{%q:{"a":{"e":3},"k":4},%[1]q:%s}`} {
			sameAsStandard[everyKind](t, fmt.Appendf(nil, form, name, value))
		}
	})
}

func sameAsStandard[T any](t *testing.T, payload []byte) {
	var want, got T
	wantErr, gotErr := json.Unmarshal(payload, &want), Unmarshal(payload, &got)
	replaceNaNs(&want)
	replaceNaNs(&got)
	if fmt.Sprint(wantErr) != fmt.Sprint(gotErr) || !reflect.DeepEqual(want, got) {
		t.Errorf("%s: error %v, want %v\n got %+v\nwant %+v", payload, gotErr, wantErr, got, want)
	}
}

// replaceNaNs makes a decoded value equal to itself. A quoted number may be "NaN".
func replaceNaNs(decoded any) {
	value, _ := decoded.(*everyKind)
	if value == nil {
		return
	}

	if math.IsNaN(value.Y) {
		value.Y, value.hadNaN = 0, true
	}
	replaceNaNs(value.P)
	for i := range value.L {
		replaceNaNs(&value.L[i])
	}
}
