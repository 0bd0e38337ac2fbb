package main

import (
	"go/ast"
	"go/types"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/tools/go/packages"
)

var loadOnce = sync.OnceValues(func() ([]*packages.Package, error) {
	mode := packages.NeedName | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo
	return packages.Load(&packages.Config{Dir: checkout, Mode: mode}, "./...")
})

// productPackages returns outlog's packages, without the examples and the tools for its development.
func productPackages(t *testing.T) (product []*packages.Package) {
	all, err := loadOnce()
	require.NoError(t, err)

	for _, p := range all {
		require.Empty(t, p.Errors)
		if !strings.HasPrefix(p.PkgPath, "outlog/examples") && !strings.HasPrefix(p.PkgPath, "outlog/internal/dev/") {
			product = append(product, p)
		}
	}
	require.NotEmpty(t, product)
	return product
}

// TestExportedNamesAreListed keeps a name from being exported by accident.
func TestExportedNamesAreListed(t *testing.T) {
	text, err := os.ReadFile("names.txt")
	require.NoError(t, err)
	var listed []string
	for line := range strings.Lines(string(text)) {
		if name := strings.TrimSpace(line); name != "" && !strings.HasPrefix(name, "#") {
			listed = append(listed, name)
		}
	}

	var exported []string
	for _, p := range productPackages(t) {
		if p.Name != "main" && !strings.Contains(p.PkgPath, "/internal/") {
			exported = append(exported, exportedNames(p.Types)...)
		}
	}

	assert.Empty(t, without(exported, listed), "these names are exported; put them behind Engine, or add them to names.txt")
	assert.Empty(t, without(listed, exported), "these names are gone; if one was promised, it needs a step in CHANGELOG.md")
}

func without(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}

// exportedNames returns the names of a package, with the fields and methods of its types. It leaves out Engine.
func exportedNames(p *types.Package) (names []string) {
	isPublic := func(object types.Object) bool { return object.Exported() && object.Name() != "Engine" }

	for _, name := range p.Scope().Names() {
		object := p.Scope().Lookup(name)
		if !isPublic(object) {
			continue
		}

		names = append(names, p.Name()+"."+name)
		for _, member := range membersOf(object) {
			if isPublic(member) {
				names = append(names, p.Name()+"."+name+"."+member.Name())
			}
		}
	}
	return names
}

// membersOf returns the fields and methods of a type. An alias has them only if its target is internal.
func membersOf(object types.Object) (members []types.Object) {
	typeName, isType := object.(*types.TypeName)
	named, isNamed := types.Unalias(object.Type()).(*types.Named)
	if !isType || !isNamed {
		return nil
	}
	if typeName.IsAlias() && !strings.Contains(named.Obj().Pkg().Path(), "/internal/") {
		return nil
	}

	switch underlying := named.Underlying().(type) {
	case *types.Struct:
		for field := range underlying.Fields() {
			members = append(members, field)
		}
	case *types.Interface:
		for method := range underlying.ExplicitMethods() {
			members = append(members, method)
		}
	}
	for method := range named.Methods() {
		members = append(members, method)
	}
	return members
}

// applicationMethods are the methods that belong to the application, each with the functions that call it on the
// application's behalf. The application can use up the pool of DB.Reader, and a write through DB.Update counts as
// its own.
var applicationMethods = map[string][]string{
	"(*outlog/store.DB).Reader":  nil,
	"(*outlog/store.DB).Update":  {"(*outlog/node.Node).Update"},
	"(*outlog/node.Node).Update": {"(*outlog/outlogtest.Node).exec", "(*outlog/outlogtest.Node).MustAppend"},
}

func TestOutlogUsesItsOwnHandle(t *testing.T) {
	allowedUses := 0
	for _, p := range productPackages(t) {
		for _, file := range p.Syntax {
			for _, decl := range file.Decls {
				caller := ""
				if function, isFunction := decl.(*ast.FuncDecl); isFunction {
					caller = p.TypesInfo.Defs[function.Name].(*types.Func).FullName()
				}

				for node := range ast.Preorder(decl) {
					name, _ := node.(*ast.Ident)
					method, isMethod := p.TypesInfo.Uses[name].(*types.Func)
					if !isMethod {
						continue
					}

					callers, isApplications := applicationMethods[method.FullName()]
					if slices.Contains(callers, caller) {
						allowedUses++
					} else if isApplications {
						t.Errorf("%s: %s uses %s; use store.Engine", p.Fset.Position(name.Pos()), caller, method.FullName())
					}
				}
			}
		}
	}
	require.Positive(t, allowedUses, "Node.Update must write as the application")
}
