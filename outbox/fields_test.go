package outbox

import (
	htmltemplate "html/template"
	"reflect"
	"testing"
	texttemplate "text/template"

	"github.com/stretchr/testify/require"
)

func TestGoTypeNameHasTheImportPath(t *testing.T) {
	require.Equal(t, "html/template.Template", goTypeName(reflect.TypeFor[*htmltemplate.Template]()))
	require.Equal(t, "[]*text/template.Template", goTypeName(reflect.TypeFor[[]*texttemplate.Template]()))
	require.Empty(t, goTypeName(reflect.TypeFor[struct{ A int }]()))
}
