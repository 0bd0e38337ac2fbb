package appfile

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"outlog/internal/base/platform"
)

// Pattern is a path in which each * stands for one or more characters of a name. No other character is special.
type Pattern struct {
	text           string
	root           string   // The folder before the first *.
	names          []string // The path's segments below root.
	prefix, suffix int      // How many bytes of a matching path precede and follow the tenant's name.
}

// ParsePattern parses a path with wildcards. It returns nil if the path names a single file. A * in
// the name of an existing file or folder is an ordinary character.
func ParsePattern(text string) *Pattern {
	path := platform.Absolute(text)
	p := &Pattern{text: text, root: path}
	for strings.Contains(p.root, "*") && p.root != filepath.Dir(p.root) {
		if _, err := os.Lstat(p.root); err == nil {
			break
		}
		p.names = slices.Insert(p.names, 0, filepath.Base(p.root))
		p.root = filepath.Dir(p.root)
	}

	first := strings.Index(path[len(p.root):], "*")
	if first < 0 {
		return nil
	}
	p.prefix = len(p.root) + first
	p.suffix = len(path) - strings.LastIndex(path, "*") - 1
	return p
}

// String returns the pattern as it was given.
func (p *Pattern) String() string { return p.text }

// Files returns the absolute path of each matching file. The key is the tenant's name, which is the
// part of the path from the first * to the last.
//
// Files leaves out SQLite's companion files, outlog's directories, links to other matches, and the
// files and folders in excluded. If a folder cannot be listed, it returns the other files and an
// error.
func (p *Pattern) Files(except []string) (map[string]string, error) {
	s := search{
		except: map[string]bool{},
		found:  map[string]string{},
		links:  map[string]string{},
	}
	for _, path := range except {
		s.except[platform.Resolve(platform.Absolute(path))] = true
	}
	s.walk(p.root, platform.Resolve(p.root), p.names, s.found)

	// If a file matches both directly and through a link, the direct path wins.
	allMatches := s.links
	maps.Copy(allMatches, s.found)

	files := make(map[string]string, len(allMatches))
	for _, path := range allMatches {
		tenant := filepath.ToSlash(path[p.prefix : len(path)-p.suffix])
		files[tenant] = path
	}
	return files, s.err
}

// CheckFolder returns an error if the folder before the first * does not exist.
func (p *Pattern) CheckFolder() error {
	info, err := os.Stat(p.root)
	if err != nil && !isAbsent(err) {
		return nil // Files reports this error.
	}
	if isAbsent(err) || !info.IsDir() {
		return errors.New("there is no folder " + p.root)
	}
	return nil
}

func isAbsent(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

// Within reports whether all matches would be in a folder.
func (p *Pattern) Within(folder string) bool {
	below, err := filepath.Rel(platform.Resolve(platform.Absolute(folder)), platform.Resolve(p.root))
	if err != nil {
		return false
	}
	return filepath.IsLocal(below)
}

// patternSearch is one walk through the folders of a pattern. The keys of its maps are paths with
// symbolic links resolved, and a match's value is the path through which it was reached.
type search struct {
	except       map[string]bool
	found, links map[string]string
	err          error
}

// walk adds the files below folder that match segments to results. Files that it reaches through a
// symbolic link go to s.linkedMatches instead. resolvedFolder is folder with its links resolved.
func (s *search) walk(folder, resolved string, names []string, into map[string]string) {
	for _, e := range s.entries(folder, names[0]) {
		path := filepath.Join(folder, e.Name())
		target := filepath.Join(resolved, e.Name())
		kind := e.Type()
		entryResults := into
		if kind&fs.ModeSymlink != 0 {
			info, err := os.Stat(path)
			if err != nil {
				continue
			}
			kind = info.Mode()
			target = platform.Resolve(path)
			entryResults = s.links
		}

		if s.except[target] {
			continue
		}
		if len(names) > 1 && kind.IsDir() {
			s.walk(path, target, names[1:], entryResults)
		} else if len(names) == 1 && kind.IsRegular() && entryResults[target] == "" {
			entryResults[target] = path
		}
	}
}

// matchingEntries returns the entries of a folder that match one segment of the pattern. As in a
// shell, a leading * does not match hidden files.
func (s *search) entries(folder, name string) (list []fs.DirEntry) {
	var err error
	if parts := strings.Split(name, "*"); len(parts) > 1 {
		list, err = os.ReadDir(folder)
		list = slices.DeleteFunc(list, func(e fs.DirEntry) bool {
			hidden := parts[0] == "" && strings.HasPrefix(e.Name(), ".")
			return hidden || !matches(parts, e.Name())
		})
	} else {
		var info fs.FileInfo
		if info, err = os.Lstat(filepath.Join(folder, name)); err == nil {
			list = append(list, fs.FileInfoToDirEntry(info))
		}
	}

	if !isAbsent(err) {
		s.err = cmp.Or(s.err, err)
	}
	return slices.DeleteFunc(list, neverMatches)
}

// matchesSegment reports whether a name matches a segment, which the caller has split into parts at
// each *. Each * must match at least one character.
func matches(parts []string, name string) bool {
	rest, begins := strings.CutPrefix(name, parts[0])
	rest, ends := strings.CutSuffix(rest, parts[len(parts)-1])
	if !begins || !ends {
		return false
	}

	for _, part := range parts[1 : len(parts)-1] {
		if rest == "" {
			return false
		}
		_, after, found := strings.Cut(rest[1:], part)
		if !found {
			return false
		}
		rest = after
	}
	return rest != ""
}

// superJournal matches the journal of a transaction over several files.
var superJournal = regexp.MustCompile(`-mj[0-9A-F]{9}$`)

// neverMatches reports whether an entry belongs to SQLite, outlog or the file system.
func neverMatches(e fs.DirEntry) bool {
	name := e.Name()
	if e.IsDir() {
		return strings.HasSuffix(name, DirSuffix) || name == "lost+found"
	}
	return databaseOf(name) != name || superJournal.MatchString(name)
}
