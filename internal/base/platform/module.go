package platform

import (
	"reflect"
	"strings"
)

// Module is the path of this Go module. It comes from the compiler, so it follows a rename or a fork.
var Module = strings.TrimSuffix(reflect.TypeFor[Lock]().PkgPath(), "/internal/base/platform")
