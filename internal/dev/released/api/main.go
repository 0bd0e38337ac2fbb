// Api prints the API of a clone of outlog, for the file api.txtar of a released version:
//
//	go -C internal/dev/released/api run . CLONE > api.txtar
//
// Its tests compare today's packages with each of those files, and fail on every change that
// golang.org/x/exp/apidiff calls incompatible. It is a module of its own, so that outlog does
// not depend on that library. The test cache cannot see changes of outlog's packages, so run:
//
//	go -C internal/dev/released/api test -count=1
//
// The API is stored as Go declarations, because every later toolchain can read those. The
// compiler's export data, which the apidiff command stores, changes between Go versions.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: api CLONE")
	}
	c, err := compile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	text, err := c.declarations()
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(string(text))
}

// clone has the compiled packages of a version of outlog, and their dependencies.
type clone struct {
	types.Importer
	public []string // the packages that other modules can import
}

func isOurs(path string) bool { return strings.HasPrefix(path, "outlog/") }

func isInternal(path string) bool { return strings.Contains(path, "/internal/") }

// compile compiles the main module in dir, and the modules in the folders directly below it.
func compile(dir string) (clone, error) {
	modules, err := filepath.Glob(filepath.Join(dir, "*", "go.mod"))
	if err != nil {
		return clone{}, err
	}
	var c clone
	exports := map[string]string{}
	for _, module := range append([]string{filepath.Join(dir, "go.mod")}, modules...) {
		cmd := exec.Command("go", "list", "-export", "-deps", "-json=ImportPath,Name,Export", "./...")
		cmd.Dir = filepath.Dir(module)
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil {
			return clone{}, fmt.Errorf("go list in %s: %w\n%s", cmd.Dir, err, &stderr)
		}
		for dec := json.NewDecoder(bytes.NewReader(out)); dec.More(); {
			var p struct{ ImportPath, Name, Export string }
			if err := dec.Decode(&p); err != nil {
				return clone{}, err
			}
			if p.Export == "" || exports[p.ImportPath] != "" {
				continue
			}
			exports[p.ImportPath] = p.Export
			if isOurs(p.ImportPath) && !isInternal(p.ImportPath) && p.Name != "main" {
				c.public = append(c.public, p.ImportPath)
			}
		}
	}
	slices.Sort(c.public)
	c.Importer = importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		if exports[path] == "" {
			return nil, fmt.Errorf("package %s: removed", path)
		}
		return os.Open(exports[path])
	})
	return c, nil
}
