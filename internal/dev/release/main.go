// Release builds the files of a version. Each target gets an archive, the list of its modules,
// a Python wheel and an npm package, and Linux also gets a .deb and an .rpm. The npm package
// with the client and SHA256SUMS exist once. It requires npm. In the root of the repository:
//
//	make release                              # into dist/
//	make release TARGETS="linux/amd64 darwin/arm64"
//
// The version is the tag of the commit, or else the source's with the commit's time and revision.
// All times are the commit's, and nothing else of the machine gets in: two runs for one commit give
// the same sums.
package main

import (
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
)

const allTargets = "linux/amd64 linux/arm64 linux/arm linux/386 darwin/arm64 darwin/amd64 windows/amd64"

func main() {
	log.SetFlags(0)
	root := flag.String("root", ".", "repository to build")
	out := flag.String("out", "dist", "directory for the results; it is emptied first")
	targets := flag.String("targets", allTargets, "what to build, as GOOS/GOARCH")
	flag.Parse()
	if err := release(*root, *out, strings.Fields(*targets)); err != nil {
		log.Fatal(err)
	}
}

// release builds the targets from the repository root into the directory out.
func release(root, out string, targets []string) error {
	work, err := os.MkdirTemp("", "outlog-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	if err := os.RemoveAll(out); err != nil {
		return err
	}
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	shared, err := commonFiles(root, work)
	if err != nil {
		return err
	}
	for i, target := range targets {
		b, err := build(root, work, target)
		if err != nil {
			return err
		}
		name := filepath.Join(out, fmt.Sprintf("outlog_%s_%s_%s", b.version, b.goos, b.goarch))
		if err := b.writeModules(name + ".cdx.json"); err != nil {
			return err
		}
		if err := b.writeArchive(name, shared); err != nil {
			return err
		}
		if err := errors.Join(b.writeWheel(out), b.writePlatformPackage(out)); err != nil {
			return err
		}
		if i == 0 { // it is the same for all targets
			if err := b.writeClientPackage(work, out); err != nil {
				return err
			}
		}
		if b.goos == "linux" {
			if err := b.writePackages(out, shared); err != nil {
				return err
			}
		}
	}
	return writeSums(out)
}

// writeSums writes the file that sha256sum --check reads.
func writeSums(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var sums strings.Builder
	for _, e := range entries {
		b, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", sha256.Sum256(b), e.Name())
	}
	fmt.Print(sums.String())
	return os.WriteFile(filepath.Join(dir, "SHA256SUMS"), []byte(sums.String()), 0o644)
}
