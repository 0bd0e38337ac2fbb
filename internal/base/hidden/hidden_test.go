package hidden_test

import (
	"encoding/json"
	"encoding/json/jsontext"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/hidden"
)

type (
	plain         struct{ cents int64 }
	marshalerTo   struct{ cents int64 }
	textAppender  struct{ cents int64 }
	pointerMethod struct{ cents int64 }
	wrapper       struct{ Inner plain }
)

func (m marshalerTo) MarshalJSONTo(out *jsontext.Encoder) error {
	return out.WriteToken(jsontext.Int(m.cents))
}

func (m *pointerMethod) MarshalJSONTo(out *jsontext.Encoder) error {
	return out.WriteToken(jsontext.Int(m.cents))
}

func (m textAppender) AppendText(text []byte) ([]byte, error) {
	return strconv.AppendInt(text, m.cents, 10), nil
}

func (w wrapper) MarshalJSONTo(out *jsontext.Encoder) error {
	return out.WriteToken(jsontext.Int(w.Inner.cents))
}

func TestFindAgreesWithEncodingJSON(t *testing.T) {
	type embedsMap struct {
		Rest map[string]any `json:",embed"`
	}
	type embedsStruct struct {
		Price struct{ Total any } `json:",embed"`
	}

	for name, value := range map[string]any{
		"no method":                            plain{900},
		"MarshalJSONTo":                        marshalerTo{900},
		"AppendText":                           textAppender{900},
		"a pointer's method":                   &pointerMethod{900},
		"a pointer's method without a pointer": pointerMethod{900},
		"a method around a hidden value":       wrapper{plain{900}},
		"hidden in an embedded map":            embedsMap{map[string]any{"total": plain{900}}},
		"hidden in an embedded struct":         embedsStruct{struct{ Total any }{plain{900}}},
		"encoded in an embedded struct":        embedsStruct{struct{ Total any }{marshalerTo{900}}},
	} {
		t.Run(name, func(t *testing.T) {
			data := map[string]any{"value": value, "notes": struct{}{}}
			encoded, err := json.Marshal(data)
			require.NoError(t, err)

			isLost := !strings.Contains(string(encoded), "900")
			require.Equal(t, isLost, hidden.Find(data, encoded) != nil, "%s", encoded)
		})
	}
}
