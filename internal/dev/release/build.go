package main

import (
	"debug/buildinfo"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

// binary is a built program with what Go has written into it.
type binary struct {
	root         string // of the repository
	path         string
	goos, goarch string
	version      string // without v
	committed    time.Time
	info         *buildinfo.BuildInfo
}

// goarm is the oldest 32-bit ARM that a release runs on, that of the Raspberry Pi Zero and 1.
const goarm = "6"

// build builds a target.
func build(root, work, target string) (*binary, error) {
	b := &binary{root: root, path: filepath.Join(work, strings.ReplaceAll(target, "/", "_"))}
	var ok bool
	if b.goos, b.goarch, ok = strings.Cut(target, "/"); !ok {
		return nil, fmt.Errorf("invalid target %q: it is GOOS/GOARCH, such as linux/amd64", target)
	}
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=true", "-ldflags=-s -w", "-o", b.path, ".")
	cmd.Dir, cmd.Stderr = root, os.Stderr
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off", "GOOS="+b.goos, "GOARCH="+b.goarch, "GOARM="+goarm)
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("build %s: %w", target, err)
	}
	var err error
	if b.info, err = buildinfo.ReadFile(b.path); err != nil {
		return nil, err
	}
	if b.version, err = versionOf(root, b.info.Main.Version); err != nil {
		return nil, err
	}
	for _, s := range b.info.Settings {
		if s.Key == "vcs.time" {
			b.committed, err = time.Parse(time.RFC3339, s.Value)
		}
	}
	return b, err
}

// versionOf returns the version of the packages, without v. Without any tag, Go makes one up from 0.0.0,
// the time and the revision. That becomes a prerelease of the version that the source names.
func versionOf(root, ofModule string) (string, error) {
	version, ok := strings.CutPrefix(ofModule, "v")
	if !ok {
		return "", errors.New("the version is unknown: build in a git clone")
	}
	commit, untagged := strings.CutPrefix(version, "0.0.0-")
	if !untagged {
		return version, nil
	}
	source, err := os.ReadFile(filepath.Join(root, "internal", "cli", "version.go"))
	if err != nil {
		return "", err
	}
	named := regexp.MustCompile(`(?m)^const release = "v(.+)"`).FindSubmatch(source)
	if named == nil {
		return "", errors.New("internal/cli/version.go names no release")
	}
	return string(named[1]) + "-" + commit, nil
}

// file is a file of a release, with its place in a package for Linux.
type file struct {
	source string
	place  string // "" if it is in archives only
	folder string // in archives; "": beside the binary
}

// archived is the file's name in an archive.
func (f file) archived() string { return f.folder + filepath.Base(f.source) }

// manual returns the files that files/manual.txt lists, with all files of the folders in that list. They are
// the pages that messages of the program name, such as docs/reference/run.md, and whatever those link to.
func manual(root string) (files []file, err error) {
	list, err := os.ReadFile(ownFile(root, "manual.txt"))
	if err != nil {
		return nil, err
	}

	var names []string
	for entry := range strings.FieldsSeq(string(list)) {
		err := fs.WalkDir(os.DirFS(root), entry, func(name string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() {
				names = append(names, name)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}

	for _, name := range names {
		folder := name[:strings.LastIndex(name, "/")+1]
		files = append(files, file{filepath.Join(root, name), "usr/share/doc/outlog/" + name, folder})
	}
	return files, nil
}

func ownFile(root, name string) string {
	return filepath.Join(root, "internal", "dev", "release", "files", name)
}

// commonFiles are those that do not depend on the target. What the program prints is
// taken from one for this machine.
func commonFiles(root, work string) ([]file, error) {
	files, err := manual(root)
	if err != nil {
		return nil, err
	}
	add := func(source, place string) { files = append(files, file{source: source, place: place}) }
	add(filepath.Join(root, "README.md"), "usr/share/doc/outlog/README.md")
	add(filepath.Join(root, "LICENSE"), "usr/share/doc/outlog/copyright")
	add(filepath.Join(root, "THIRD_PARTY.txt"), "usr/share/doc/outlog/THIRD_PARTY.txt")
	add(ownFile(root, "outlog.yaml"), "etc/outlog.yaml")
	add(ownFile(root, "outlog.service"), "usr/lib/systemd/system/outlog.service")
	add(ownFile(root, "Containerfile"), "")
	here, err := build(root, work, runtime.GOOS+"/"+runtime.GOARCH)
	if err != nil {
		return nil, err
	}
	for shell, place := range map[string]string{
		"bash": "usr/share/bash-completion/completions/outlog",
		"zsh":  "usr/share/zsh/vendor-completions/_outlog",
		"fish": "usr/share/fish/vendor_completions.d/outlog.fish",
	} {
		script, err := exec.Command(here.path, "completion", shell).Output()
		if err != nil {
			return nil, fmt.Errorf("completion for %s: %w", shell, err)
		}
		script = []byte(strings.ReplaceAll(string(script), here.path, "/usr/bin/outlog"))
		source := filepath.Join(work, "outlog."+shell)
		if err := os.WriteFile(source, script, 0o644); err != nil {
			return nil, err
		}
		add(source, place)
	}
	pages := filepath.Join(work, "man")
	if out, err := exec.Command(here.path, "man", pages).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("manual pages: %w: %s", err, out)
	}
	entries, err := os.ReadDir(pages)
	for _, e := range entries {
		add(filepath.Join(pages, e.Name()), "usr/share/man/man1/"+e.Name())
	}
	slices.SortFunc(files, func(a, b file) int { return strings.Compare(a.archived(), b.archived()) }) // archives are to be equal
	return files, err
}
