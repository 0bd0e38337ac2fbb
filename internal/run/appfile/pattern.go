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

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
)

// Pattern is a path in which each * stands for one or more characters of a name. No other character
// is special.
type Pattern struct {
	text                 string
	root                 string   // The folder before the first *.
	segments             []string // The path's segments below root.
	prefixLen, suffixLen int      // How many bytes of a matching path precede and follow the tenant's name.
}

// ParsePattern parses a path with wildcards. It returns nil if the path names a single file. A * in
// the name of an existing file or folder is an ordinary character.
func ParsePattern(text string) *Pattern {
	path := platform.Absolute(text)
	p := &Pattern{text: text, root: path}

	// Move segments from the end of the root to p.segments, until the root has no wildcard.
	for strings.Contains(p.root, "*") && p.root != filepath.Dir(p.root) {
		if _, err := os.Lstat(p.root); err == nil {
			break
		}
		p.segments = slices.Insert(p.segments, 0, filepath.Base(p.root))
		p.root = filepath.Dir(p.root)
	}

	firstStar := strings.Index(path[len(p.root):], "*")
	if firstStar < 0 {
		return nil
	}

	// In a matching path, the tenant's name lies between this prefix and this suffix.
	p.prefixLen = len(p.root) + firstStar
	p.suffixLen = len(path) - strings.LastIndex(path, "*") - 1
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
func (p *Pattern) Files(excluded []string) (map[string]string, error) {
	search := patternSearch{
		excluded:      map[string]bool{},
		directMatches: map[string]string{},
		linkedMatches: map[string]string{},
	}
	for _, path := range excluded {
		search.excluded[platform.Resolve(platform.Absolute(path))] = true
	}
	search.walk(p.root, platform.Resolve(p.root), p.segments, search.directMatches)

	// If a file matches both directly and through a link, the direct path wins.
	allMatches := search.linkedMatches
	maps.Copy(allMatches, search.directMatches)

	files := make(map[string]string, len(allMatches))
	for _, path := range allMatches {
		tenant := filepath.ToSlash(path[p.prefixLen : len(path)-p.suffixLen])
		files[tenant] = path
	}
	return files, search.firstErr
}

// PathOf returns the absolute path that a tenant's file has, whether or not it exists.
func (p *Pattern) PathOf(tenant string) string {
	path := platform.Absolute(p.text)
	return path[:p.prefixLen] + filepath.FromSlash(tenant) + path[len(path)-p.suffixLen:]
}

// Resolved returns the folder before the first *, with its links resolved, and the pattern that begins there.
func (p *Pattern) Resolved() (root, pattern string) {
	root = platform.Resolve(p.root)
	return root, filepath.Join(root, filepath.Join(p.segments...))
}

// Matches reports whether the pattern matches an absolute path, without following links.
func (p *Pattern) Matches(path string) bool {
	for _, segment := range slices.Backward(p.segments) {
		if !matchesSegment(strings.Split(segment, "*"), filepath.Base(path)) {
			return false
		}
		path = filepath.Dir(path)
	}
	return path == p.root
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
	relative, err := filepath.Rel(platform.Resolve(platform.Absolute(folder)), platform.Resolve(p.root))
	if err != nil {
		return false
	}
	return filepath.IsLocal(relative)
}

// MayReach reports whether a folder is below the pattern's root. It only compares the paths, so it does not hang if the
// folder is on a dead network disk.
func (p *Pattern) MayReach(folder string) bool {
	relative, _ := filepath.Rel(p.root, platform.Absolute(folder)) // "" after an error, which is not local
	return filepath.IsLocal(relative)
}

// patternSearch is one walk through the folders of a pattern. The keys of its maps are paths with
// symbolic links resolved, and a match's value is the path through which it was reached.
type patternSearch struct {
	excluded                     map[string]bool
	directMatches, linkedMatches map[string]string
	firstErr                     error
}

// walk finds the files below folder that match the pattern's remaining segments. It adds each path
// to results, under the key of its resolved path, so that a file is listed once. Files behind a
// symbolic link go to s.linkedMatches instead. resolvedFolder is folder with its links resolved.
func (s *patternSearch) walk(folder, resolvedFolder string, segments []string, results map[string]string) {
	for _, entry := range s.matchingEntries(folder, segments[0]) {
		path := filepath.Join(folder, entry.Name())
		target := filepath.Join(resolvedFolder, entry.Name())
		mode := entry.Type()
		entryResults := results
		if mode&fs.ModeSymlink != 0 {
			info, err := os.Stat(path)
			if err != nil {
				continue
			}
			mode = info.Mode()
			target = platform.Resolve(path)
			entryResults = s.linkedMatches
		}

		if s.excluded[target] {
			continue
		}
		isLastSegment := len(segments) == 1
		if !isLastSegment && mode.IsDir() {
			s.walk(path, target, segments[1:], entryResults)
		} else if isLastSegment && mode.IsRegular() && entryResults[target] == "" {
			entryResults[target] = path
		}
	}
}

// matchingEntries returns the entries of a folder that match one segment of the pattern. As in a
// shell, a leading * does not match hidden files.
func (s *patternSearch) matchingEntries(folder, segment string) (entries []fs.DirEntry) {
	var err error
	if parts := strings.Split(segment, "*"); len(parts) > 1 {
		entries, err = os.ReadDir(folder)
		entries = slices.DeleteFunc(entries, func(entry fs.DirEntry) bool {
			isHidden := parts[0] == "" && strings.HasPrefix(entry.Name(), ".")
			return isHidden || !matchesSegment(parts, entry.Name())
		})
	} else {
		var info fs.FileInfo
		if info, err = os.Lstat(filepath.Join(folder, segment)); err == nil {
			entries = append(entries, fs.FileInfoToDirEntry(info))
		}
	}

	if !isAbsent(err) {
		s.firstErr = cmp.Or(s.firstErr, err)
	}
	return slices.DeleteFunc(entries, isInternalEntry)
}

// matchesSegment reports whether a name matches a segment, which the caller has split into parts at
// each *. Each * must match at least one character.
func matchesSegment(parts []string, name string) bool {
	rest, hasPrefix := strings.CutPrefix(name, parts[0])
	rest, hasSuffix := strings.CutSuffix(rest, parts[len(parts)-1])
	if !hasPrefix || !hasSuffix {
		return false
	}

	for _, part := range parts[1 : len(parts)-1] {
		if rest == "" {
			return false
		}
		_, after, found := strings.Cut(rest[1:], part) // The * before part consumes the first byte.
		if !found {
			return false
		}
		rest = after
	}
	return rest != ""
}

// superJournal matches the journal of a transaction over several files.
var superJournal = regexp.MustCompile(`-mj[0-9A-F]{9}$`)

// isInternalEntry reports whether an entry belongs to SQLite, outlog or the file system.
func isInternalEntry(entry fs.DirEntry) bool {
	name := entry.Name()
	if entry.IsDir() {
		return strings.HasSuffix(name, datadir.DirSuffix) || name == "lost+found"
	}
	return trimCompanionSuffix(name) != name || superJournal.MatchString(name)
}
