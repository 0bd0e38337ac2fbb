package main

import (
	"go/types"
)

// reach is the types of outlog that a program in another module can name or be handed. Of a type that a
// program cannot name, only what it can really use is promised: the exported fields, and the methods for
// which it can write the arguments.
type reach map[*types.TypeName]bool

// reachOf follows the exported names of the public packages.
func reachOf(public []*types.Package) reach {
	r := reach{}
	for _, p := range public {
		for _, name := range p.Scope().Names() {
			if o := p.Scope().Lookup(name); o.Exported() {
				r.hand(o.Type())
			}
		}
	}
	// A type that is reached later may be the missing argument of a method.
	for before := 0; before != len(r); {
		before = len(r)
		for name := range r {
			r.followMethods(name)
		}
	}
	return r
}

// hand notes that a program has a value of a type.
func (r reach) hand(t types.Type) {
	switch t := t.(type) {
	case *types.Alias:
		r.hand(t.Rhs())
	case *types.Named:
		for argument := range t.TypeArgs().Types() {
			r.hand(argument)
		}
		if name := t.Obj(); isOurName(name) && !r[name] {
			r[name] = true
			r.hand(t.Underlying())
		}
	case *types.Struct:
		for f := range t.Fields() {
			if f.Exported() || f.Embedded() {
				r.hand(f.Type())
			}
		}
	case *types.Interface:
		for m := range t.Methods() {
			if m.Exported() {
				r.hand(m.Type())
			}
		}
	case *types.Signature: // its parameters are the program's to supply
		for result := range t.Results().Variables() {
			r.hand(result.Type())
		}
	case *types.Map:
		r.hand(t.Key())
		r.hand(t.Elem())
	case interface{ Elem() types.Type }:
		r.hand(t.Elem())
	}
}

func (r reach) followMethods(name *types.TypeName) {
	for m := range name.Type().(*types.Named).Methods() {
		if m.Exported() && r.promises(name, m) {
			r.hand(m.Type())
		}
	}
}

// promises reports whether a method of a reached type is promised.
func (r reach) promises(receiver *types.TypeName, m *types.Func) bool {
	if !isInternal(receiver.Pkg().Path()) {
		return true
	}
	for parameter := range m.Signature().Params().Variables() {
		if !r.canSupply(parameter.Type()) {
			return false
		}
	}
	return true
}

// canSupply reports whether a program can write an argument of a type. Only a struct can prevent that:
// nil or a constant fits the other types. A program can pass an anonymous struct with identical fields,
// unless one of them is private, or has a type that the program cannot name.
func (r reach) canSupply(t types.Type) bool {
	if !r.isHidden(t) {
		return true
	}
	s, isStruct := t.Underlying().(*types.Struct)
	if !isStruct {
		return true
	}
	for f := range s.Fields() {
		if !f.Exported() || r.isHidden(f.Type()) {
			return false
		}
	}
	return true
}

// isHidden reports whether t is one of outlog's types that a program can neither name nor be handed.
func (r reach) isHidden(t types.Type) bool {
	named, isNamed := types.Unalias(t).(*types.Named)
	return isNamed && isOurName(named.Obj()) && !r[named.Obj()]
}

func isOurName(name *types.TypeName) bool { return name.Pkg() != nil && isOurs(name.Pkg().Path()) }

// opaque returns what is promised of a type that is not reached, because it is only a parameter: that
// the arguments which a program can write still fit.
func (r reach) opaque(name *types.TypeName) string {
	switch t := name.Type().Underlying(); {
	case types.IsInterface(t):
		return "interface{ opaque() }"
	case !r.canSupply(name.Type()):
		return "struct{ _ []int }"
	default:
		return text(t)
	}
}

// packages returns the paths of the packages that have a reached type.
func (r reach) packages() map[string]bool {
	paths := map[string]bool{}
	for name := range r {
		paths[name.Pkg().Path()] = true
	}
	return paths
}
