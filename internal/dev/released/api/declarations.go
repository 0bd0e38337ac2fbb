package main

import (
	"fmt"
	"go/constant"
	"go/format"
	"go/token"
	"go/types"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/tools/txtar"
)

// reference matches a package's path and a name in it, as text writes them.
var reference = regexp.MustCompile("\x00([^\x00]+)\x00\\.(\\w+)")

func text(t types.Type) string {
	return types.TypeString(t, func(p *types.Package) string { return "\x00" + p.Path() + "\x00" })
}

// exported returns the public packages, and what a program can reach from them.
func (c clone) exported() ([]*types.Package, reach, error) {
	var public []*types.Package
	for _, path := range c.public {
		p, err := c.Import(path)
		if err != nil {
			return nil, nil, err
		}
		public = append(public, p)
	}
	return public, reachOf(public), nil
}

// declarations returns an archive with one Go file for each package, named by its import path.
// It has the exported names of the public packages, and what is promised of the types that they refer to.
func (c clone) declarations() ([]byte, error) {
	public, reached, err := c.exported()
	if err != nil {
		return nil, err
	}
	declared := map[string]map[string]string{} // by package and name
	var add func(path, name string) error
	add = func(path, name string) error {
		if !isOurs(path) || declared[path][name] != "" {
			return nil
		}
		p, err := c.Import(path)
		if err != nil {
			return err
		}
		if declared[path] == nil {
			declared[path] = map[string]string{}
		}
		declared[path][name] = reached.declare(p.Scope().Lookup(name))
		for _, m := range reference.FindAllStringSubmatch(declared[path][name], -1) {
			if err := add(m[1], m[2]); err != nil {
				return err
			}
		}
		return nil
	}
	for _, p := range public {
		for _, name := range p.Scope().Names() {
			if token.IsExported(name) {
				if err := add(p.Path(), name); err != nil {
					return nil, err
				}
			}
		}
	}
	var archive txtar.Archive
	for _, path := range slices.Sorted(maps.Keys(declared)) {
		source, err := file(path, declared[path])
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		archive.Files = append(archive.Files, txtar.File{Name: path, Data: source})
	}
	return txtar.Format(&archive), nil
}

// file joins the declarations of a package, and imports what they refer to.
func file(path string, declared map[string]string) ([]byte, error) {
	var imports, body strings.Builder
	paths := map[string]string{} // by the name under which each is imported
	for _, name := range slices.Sorted(maps.Keys(declared)) {
		body.WriteString(reference.ReplaceAllStringFunc(declared[name], func(match string) string {
			m := reference.FindStringSubmatch(match)
			if m[1] == path {
				return m[2]
			}
			as := identifier(m[1])
			for declared[as] != "" || (paths[as] != "" && paths[as] != m[1]) {
				as += "_"
			}
			if paths[as] == "" {
				paths[as] = m[1]
				fmt.Fprintf(&imports, "import %s %q\n", as, m[1])
			}
			return as + "." + m[2]
		}) + "\n")
	}
	return format.Source([]byte("package " + identifier(path) + "\n" + imports.String() + body.String()))
}

var notInIdentifier = regexp.MustCompile(`^.*/|\W`)

func identifier(path string) string { return notInIdentifier.ReplaceAllString(path, "") }

// declare returns the declaration of an object, without function bodies and variables' values.
func (r reach) declare(o types.Object) string {
	switch o := o.(type) {
	case *types.Const:
		return declareConst(o)
	case *types.Func:
		s := "func " + o.Name() + strings.TrimPrefix(text(o.Type()), "func")
		if o.Signature().TypeParams() != nil {
			s += " {}" // a generic function must have a body
		}
		return s
	case *types.TypeName:
		_, head, _ := strings.Cut(text(o.Type()), "\x00.") // the name and the type parameters
		if alias, ok := o.Type().(*types.Alias); ok {
			return "type " + head + " = " + text(alias.Rhs())
		}
		if !r[o] {
			return "type " + head + " " + r.opaque(o)
		}
		s := "type " + head + " " + text(withoutPrivateFields(o.Type().Underlying()))
		for m := range o.Type().(*types.Named).Methods() {
			if (m.Exported() && r.promises(o, m)) || (!m.Exported() && isInInterface(m)) {
				s += "\nfunc (" + text(m.Signature().Recv().Type()) + ") " + strings.TrimPrefix(r.declare(m), "func ")
			}
		}
		return s
	}
	return "var " + o.Name() + " " + text(o.Type())
}

func declareConst(c *types.Const) string {
	value := c.Val().ExactString()
	basic, _ := c.Type().(*types.Basic)
	switch {
	case c.Val().Kind() == constant.Float:
		value = constant.Num(c.Val()).ExactString() + ".0 / " + constant.Denom(c.Val()).ExactString()
	case basic == types.Typ[types.UntypedRune]:
		r, _ := constant.Int64Val(c.Val())
		value = strconv.QuoteRune(rune(r))
	}
	if basic != nil && basic.Info()&types.IsUntyped != 0 {
		return "const " + c.Name() + " = " + value
	}
	return "const " + c.Name() + " " + text(c.Type()) + " = " + value
}

// withoutPrivateFields drops the fields of a struct that other packages cannot reach. If one of
// them is not comparable, a blank field keeps the struct that way.
func withoutPrivateFields(t types.Type) types.Type {
	s, ok := t.(*types.Struct)
	if !ok {
		return t
	}
	var fields, blank []*types.Var
	for f := range s.Fields() {
		if f.Exported() || f.Embedded() {
			fields = append(fields, f)
		} else if !types.Comparable(f.Type()) {
			blank = []*types.Var{types.NewField(token.NoPos, f.Pkg(), "_", types.NewSlice(types.Typ[types.Int]), false)}
		}
	}
	return types.NewStruct(append(fields, blank...), nil)
}

// isInInterface reports whether an interface of a method's package has a method of that name.
// An unexported method then decides whether its type implements the interface.
func isInInterface(m *types.Func) bool {
	scope := m.Pkg().Scope()
	return slices.ContainsFunc(scope.Names(), func(name string) bool {
		t := scope.Lookup(name).Type()
		found, _, _ := types.LookupFieldOrMethod(t, false, m.Pkg(), m.Name())
		return types.IsInterface(t) && found != nil
	})
}
