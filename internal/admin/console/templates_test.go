package console

import (
	"fmt"
	"io/fs"
	"maps"
	"reflect"
	"strings"
	"testing"
	"text/template/parse"

	"github.com/stretchr/testify/require"
)

// A template only notices a wrong name when it runs that branch. This test type-checks all
// branches, so that renaming a field in another package cannot break a rarely seen page.
func TestTemplatesMatchTheirGoTypes(t *testing.T) {
	pageData := map[string]any{
		"overview":     overviewPage{},
		"find":         &findPage{},
		"deliveries":   deliveriesPage{},
		"event":        eventPage{},
		"target":       &targetPage{},
		"rows":         rowsPage{},
		"history":      historyPage{},
		"sites":        sitesPage{},
		"confirm":      action{},
		"confirm-site": siteAction{},
		"failed":       "",
	}

	c := &templateChecker{t: t, trees: parseTemplates(t), checked: map[string]bool{}}
	for name, data := range pageData {
		c.checkTemplate(name, operand{typ: reflect.TypeFor[view](), page: reflect.TypeOf(data)})
	}
	for name := range c.trees {
		require.True(t, c.checked[name] || strings.HasSuffix(name, ".html"), "no page uses the template %s", name)
	}
}

func TestJoinLines(t *testing.T) {
	const source = "<p class=\"a\"\n  id=\"b\">\n  two\r\n  words\n\n  {{if .}}\n    , more\n  {{end}} <b>c</b>\n</p>\n"

	require.Equal(t, `<p class="a" id="b">two words{{if .}}, more{{end}} <b>c</b></p>`, joinLines(source))
}

// parseTemplates parses the files again, because html/template rewrites the trees that it runs.
func parseTemplates(t *testing.T) map[string]*parse.Tree {
	names, err := fs.Glob(pageFiles, "pages/*.html")
	require.NoError(t, err)

	trees := map[string]*parse.Tree{}
	for _, name := range names {
		source, err := pageFiles.ReadFile(name)
		require.NoError(t, err)
		tree := parse.New(name)
		tree.Mode = parse.SkipFuncCheck
		_, err = tree.Parse(string(source), "", "", trees)
		require.NoError(t, err)
	}
	return trees
}

// operand is the static type of a value in a template.
type operand struct {
	typ           reflect.Type
	page          reflect.Type // For a view, it is the type of the value in Page.
	isAddressable bool
}

// scope maps the variables to their types. Dot is the variable ".".
type scope map[string]operand

type templateChecker struct {
	t        *testing.T
	trees    map[string]*parse.Tree
	checked  map[string]bool
	location string // the command that is being checked
}

func (c *templateChecker) require(ok bool, format string, args ...any) {
	if !ok {
		c.t.Fatalf("%s: %s", c.location, fmt.Sprintf(format, args...))
	}
}

func (c *templateChecker) checkTemplate(name string, data operand) {
	c.require(c.trees[name] != nil, "there is no template %s", name)
	c.checked[name] = true
	c.checkList(c.trees[name].Root, scope{"$": data}, data)
}

func (c *templateChecker) checkList(list *parse.ListNode, vars scope, dot operand) {
	if list == nil {
		return
	}
	vars = maps.Clone(vars)
	vars["."] = dot

	for _, node := range list.Nodes {
		switch node := node.(type) {
		case *parse.ActionNode:
			c.evalPipe(node.Pipe, vars)
		case *parse.TemplateNode:
			c.checkTemplate(node.Name, c.evalPipe(node.Pipe, vars))
		case *parse.IfNode:
			c.evalPipe(node.Pipe, vars)
			c.checkList(node.List, vars, dot)
			c.checkList(node.ElseList, vars, dot)
		case *parse.WithNode:
			c.checkList(node.List, vars, c.evalPipe(node.Pipe, vars))
			c.checkList(node.ElseList, vars, dot)
		case *parse.RangeNode:
			collection := c.evalPipe(node.Pipe, vars).typ
			element := operand{typ: collection.Elem(), isAddressable: collection.Kind() == reflect.Slice}
			// The pages only declare variables for maps of strings, whose keys have the same type.
			for _, variable := range node.Pipe.Decl {
				vars[variable.Ident[0]] = element
			}
			c.checkList(node.List, vars, element)
			c.checkList(node.ElseList, vars, dot)
		}
	}
}

func (c *templateChecker) evalPipe(pipe *parse.PipeNode, vars scope) operand {
	if pipe == nil {
		return operand{}
	}
	c.location, _ = (&parse.Tree{}).ErrorContext(pipe)
	c.require(len(pipe.Cmds) == 1, "this test does not support |")

	words := pipe.Cmds[0].Args
	var args []operand
	for _, word := range words[1:] {
		args = append(args, c.eval(word, vars, nil))
	}
	value := c.eval(words[0], vars, args)

	for _, variable := range pipe.Decl {
		vars[variable.Ident[0]] = value
	}
	return value
}

func (c *templateChecker) eval(node parse.Node, vars scope, args []operand) operand {
	switch node := node.(type) {
	case *parse.DotNode:
		return vars["."]
	case *parse.FieldNode:
		return c.selectPath(vars["."], node.Ident, args)
	case *parse.VariableNode:
		return c.selectPath(vars[node.Ident[0]], node.Ident[1:], args)
	case *parse.ChainNode:
		return c.selectPath(c.eval(node.Node, vars, nil), node.Field, args)
	case *parse.PipeNode:
		return c.evalPipe(node, vars)
	case *parse.IdentifierNode:
		return c.callFunction(node.Ident, args)
	case *parse.BoolNode:
		return operand{typ: reflect.TypeFor[bool]()}
	case *parse.NumberNode:
		return operand{typ: reflect.TypeFor[int]()}
	}
	return operand{typ: reflect.TypeFor[string]()}
}

// selectPath resolves a chain such as .Query.Get. The arguments belong to its last name.
func (c *templateChecker) selectPath(value operand, names []string, args []operand) operand {
	if len(names) == 0 {
		return value
	}
	last := len(names) - 1
	for _, name := range names[:last] {
		value = c.selectName(value, name, nil)
	}
	selected := c.selectName(value, names[last], args)

	if selected.typ == reflect.TypeFor[view]() {
		switch names[last] {
		case "With":
			selected.page = args[0].typ
		case "Form":
			selected.page = reflect.TypeFor[map[string]string]()
		case "Buttons":
			selected.page = reflect.TypeFor[[]actionButton]()
		}
	}
	return selected
}

func (c *templateChecker) selectName(value operand, name string, args []operand) operand {
	if value.page != nil && name == "Page" {
		return operand{typ: value.page}
	}
	if value.typ.Kind() == reflect.Pointer {
		value = operand{typ: value.typ.Elem(), isAddressable: true}
	}

	receiver := reflect.New(value.typ)
	if !value.isAddressable {
		receiver = receiver.Elem()
	}
	if method := receiver.MethodByName(name); method.IsValid() {
		return c.call(name, method.Type(), args)
	}

	c.require(value.typ.Kind() == reflect.Struct && len(args) == 0, "%s has no method %s", value.typ, name)
	field, found := value.typ.FieldByName(name)
	c.require(found && field.IsExported(), "%s has no field or method %s", value.typ, name)
	return operand{typ: field.Type, isAddressable: value.isAddressable}
}

func (c *templateChecker) callFunction(name string, args []operand) operand {
	switch name {
	case "eq", "ne", "lt", "le", "gt", "ge", "not":
		return operand{typ: reflect.TypeFor[bool]()}
	case "len":
		return operand{typ: reflect.TypeFor[int]()}
	case "and", "or", "slice", "printf":
		return args[0]
	case "index":
		return operand{typ: args[0].typ.Elem()}
	}
	c.require(templateFuncs[name] != nil, "there is no function %s", name)
	return c.call(name, reflect.TypeOf(templateFuncs[name]), args)
}

func (c *templateChecker) call(name string, signature reflect.Type, args []operand) operand {
	paramCount := signature.NumIn()
	if signature.IsVariadic() {
		paramCount--
		args = args[:min(len(args), paramCount)]
	}
	c.require(len(args) == paramCount, "%s takes %d arguments", name, paramCount)

	for i, arg := range args {
		param := signature.In(i)
		fits := arg.typ.AssignableTo(param) || arg.typ == reflect.PointerTo(param)
		c.require(fits, "argument %d of %s is %s, not %s", i+1, name, arg.typ, param)
	}
	return operand{typ: signature.Out(0)}
}
