package outbox

import (
	htmltemplate "html/template"
	"reflect"
	"testing"
	texttemplate "text/template"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/shape"
)

func TestGoTypeNameHasTheImportPath(t *testing.T) {
	require.Equal(t, "html/template.Template", shape.TypeName(reflect.TypeFor[*htmltemplate.Template]()))
	require.Equal(t, "[]*text/template.Template", shape.TypeName(reflect.TypeFor[[]*texttemplate.Template]()))
	require.Empty(t, shape.TypeName(reflect.TypeFor[struct{ A int }]()))
}
