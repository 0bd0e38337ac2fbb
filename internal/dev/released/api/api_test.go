package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/txtar"
)

// archiveImporter imports outlog's packages from an archive of declarations, and all others from a clone.
type archiveImporter struct {
	sources  map[string][]byte
	packages map[string]*types.Package
	others   types.Importer
}

func (s archiveImporter) Import(path string) (p *types.Package, err error) {
	if !isOurs(path) {
		return s.others.Import(path)
	}
	if s.packages[path] == nil {
		files := token.NewFileSet()
		f, err := parser.ParseFile(files, path, s.sources[path], 0)
		if err != nil {
			return nil, err
		}
		config := types.Config{Importer: s, IgnoreFuncBodies: true}
		if s.packages[path], err = config.Check(path, files, []*ast.File{f}, nil); err != nil {
			return nil, err
		}
	}
	return s.packages[path], nil
}

// unpack returns the version that an archive of declarations describes.
func unpack(t *testing.T, archive []byte, today clone) (archiveImporter, clone) {
	s := archiveImporter{map[string][]byte{}, map[string]*types.Package{}, today}
	for _, f := range txtar.Parse(archive).Files {
		s.sources[f.Name] = f.Data
	}
	require.NotEmpty(t, s.sources)
	return s, clone{s, slices.DeleteFunc(slices.Sorted(maps.Keys(s.sources)), isInternal)}
}

// changes compares a clone with what an archive of declarations promises. The archives of the first
// releases have more than a program can reach.
func changes(t *testing.T, archive []byte, today clone) (incompatible, compatible []string) {
	_, released := unpack(t, archive, today)
	promised, err := released.declarations()
	require.NoError(t, err)
	_, reached, err := released.exported()
	require.NoError(t, err)
	old, _ := unpack(t, promised, today)
	for _, path := range slices.Sorted(maps.Keys(old.sources)) {
		if isInternal(path) && !reached.packages()[path] {
			continue
		}
		before, err := old.Import(path)
		require.NoError(t, err)
		after, err := today.Import(path)
		if err != nil {
			incompatible = append(incompatible, err.Error())
			continue
		}
		for _, c := range apidiff.Changes(before, after).Changes {
			if line := path + ": " + c.Message; !c.Compatible {
				incompatible = append(incompatible, line)
			} else if !isInternal(path) {
				compatible = append(compatible, line)
			}
		}
	}
	return incompatible, compatible
}

// moved replaces the old path of each internal package that has moved by its new one. Programs
// cannot import such a package, so they notice only changes of its types.
var moved = strings.NewReplacer(
	"outlog/internal/histogram", "outlog/internal/base/observe",
	"outlog/internal/observe", "outlog/internal/base/observe",
	"outlog/internal/health", "outlog/internal/maintenance/health",
	"outlog/internal/web", "outlog/internal/base/web",
	"outlog/internal/admin/web", "outlog/internal/base/web",
	"outlog/internal/engine/delivery", "outlog/internal/maintenance/delivery",
	"outlog/internal/engine/health", "outlog/internal/maintenance/health",
	"outlog/internal/upkeep/", "outlog/internal/maintenance/",
	// The shop has taken this type over from an internal package, with its fields and its method.
	"type InputError = web.InputError", "type InputError web.InputError\nfunc (*InputError) Error() string",
)

// TestProgramsStillCompile compares today's packages with those of each released version.
func TestProgramsStillCompile(t *testing.T) {
	today, err := compile("../../../..")
	require.NoError(t, err)
	versions, err := filepath.Glob("../testdata/*")
	require.NoError(t, err)
	require.NotEmpty(t, versions)
	for _, version := range versions {
		t.Run(filepath.Base(version), func(t *testing.T) {
			archive, err := os.ReadFile(filepath.Join(version, "api.txtar"))
			require.NoError(t, err)
			incompatible, _ := changes(t, []byte(moved.Replace(string(archive))), today)
			for _, change := range incompatible {
				// This constant promises the version of the embedded server, and not one value.
				isServerVersion := strings.HasPrefix(change, "outlog/broker: ServerVersion: value changed")
				// These types are the contents of a private.Field, which no other module can read.
				isPrivate := strings.HasPrefix(change, "outlog/internal/base/private: Node.") ||
					strings.HasPrefix(change, "outlog/internal/base/private: Store.")
				if !isServerVersion && !isPrivate {
					t.Error(change)
				}
			}
		})
	}
	t.Run("the declarations of today's packages lack nothing", func(t *testing.T) {
		archive, err := today.declarations()
		require.NoError(t, err)
		incompatible, compatible := changes(t, archive, today)
		require.Empty(t, slices.Concat(incompatible, compatible))
	})
}

// TestChangesAreNoticed stores the API of a small module, and then changes each of its lines.
func TestChangesAreNoticed(t *testing.T) {
	const sealing = `import "outlog/internal/u"; type I interface{ Open(); seal(u.Private) }; type K int; func (K) seal(u.Private) {}`
	const leading = `import "outlog/internal/w"; func Take(w.Given) {}; func Open() (h w.Handle) { return }`
	cases := []struct{ path, before, after, want string }{
		{"p", "type Line struct{ name string }", "type Line struct{ proxy func() }", "Line: old is comparable, new is not"},
		{"p", "type Open interface{ A() }", "type Open interface{ A(); B() }", "Open.B: added"},
		{"p", "type Sealed interface{ seal() }; type Kind int; func (Kind) seal() {}", "type Sealed interface{ seal() }; type Kind int", "Kind: no longer implements Sealed"},
		{"p", "const Limit = 1 << 70", "const Limit = 1", "Limit: value changed"},
		{"p", "const Third = 1.0 / 3", "const Third = 0.333", "Third: value changed"},
		{"p", "const Letter = 'a'", "const Letter = 97", "Letter: changed from untyped rune"},
		{"p", "const Pause = time.Second", "const Pause = time.Minute", "Pause: value changed"},
		{"p", "type Value int; func (Value) Get() {}", "type Value int; func (*Value) Get() {}", "Value.Get: removed"},
		{"p", "var Done chan int", "var Done <-chan int", "Done: changed from chan int"},
		{"p", "func All[T any](T) {}", "func All[T comparable](T) {}", "All: changed"},
		{"p", "type Box[T any] struct{}; func (Box[T]) Put(T) {}", "type Box[T any] struct{}; func (Box[T]) Put(*T) {}", "Put: changed"},
		{"p", "type Outer struct{ inner }; type inner struct{ N int }", "type Outer struct{ inner }; type inner struct{}", "Outer.N: removed"},
		{"p", "func New() (h hidden) { return }; type hidden struct{ N int }", "func New() (h hidden) { return }; type hidden struct{}", "hidden.N: removed"},
		{"p", "type Row = q.Row; func Gone() {}", "type Row = q.Row", "Gone: removed"},
		{"internal/q", "type Row struct{ N int }; func Unreachable() {}", "type Row struct{ N string }", "Row.N: changed from int to string"},
		{"s", sealing, sealing, ""},
		{"internal/u", "type Private struct{ N int }", "type Private struct{}", ""},
		{"v", leading, leading, ""},
		{"internal/w", "type Given interface{ Get() Behind }; type Behind struct{ Private int }", "type Given interface{ Private() }", ""},
		{"internal/w", "type Handle struct{}; type Key struct{ secret []int; Private int }; func (Handle) Private(Key) Behind { panic(0) }", "type Handle struct{}", ""},
		{"internal/w", "type Ticket struct{ secret []int }; func (Handle) Ticket() (t Ticket) { return }", "type Ticket struct{ secret []int }; func (Handle) Ticket() (t Ticket) { return }", ""},
		{"internal/w", "type Prize struct{ N int }; func (Handle) Redeem(Ticket) (p Prize) { return }", "type Prize struct{}; func (Handle) Redeem(Ticket) (p Prize) { return }", "Prize.N: removed"},
		{"internal/w", "func (Handle) WithNil(*Key, []Behind) {}", "", "Handle.WithNil: removed"},
		{"internal/w", "type Plain struct{ N int }; func (Handle) Literal(Plain) {}", "type Plain struct{ M int }; func (Handle) Literal(Plain) {}", "Plain.N: removed"},
		{"internal/w", "type Nested struct{ Private Plain }; func (Handle) PrivateNested(Nested) {}", "", ""},
		{"internal/w", "type Mixed struct{ P Prize }; func (Handle) WithHanded(Mixed) {}", "", "Handle.WithHanded: removed"},
		{"r", "func F() {}", "", "package outlog/r: removed"},
	}
	module := func(changed bool) clone {
		dir := t.TempDir()
		sources := map[string]string{"p": "import \"time\"\nimport \"outlog/internal/q\"\n"}
		for _, c := range cases {
			if line := map[bool]string{false: c.before, true: c.after}[changed]; line != "" {
				sources[c.path] += line + "\n"
			}
		}
		require.NoError(t, os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module outlog\ngo 1.26\n"), 0o600))
		for path, source := range sources {
			require.NoError(t, os.MkdirAll(filepath.Join(dir, path), 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(dir, path, "a.go"), []byte("package "+filepath.Base(path)+"\n"+source), 0o600))
		}
		c, err := compile(dir)
		require.NoError(t, err)
		return c
	}
	before := module(false)
	archive, err := before.declarations()
	require.NoError(t, err)
	incompatible, compatible := changes(t, archive, before)
	require.Empty(t, slices.Concat(incompatible, compatible))

	incompatible, _ = changes(t, archive, module(true))
	all := strings.Join(incompatible, "\n")
	for _, c := range cases {
		require.Contains(t, all, c.want)
	}
	require.NotContains(t, all, "Unreachable")
	require.NotContains(t, all, "Private")
}
