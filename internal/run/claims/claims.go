// Package claims decides which data directory deletes the delivered rows of an application's file.
//
// A data directory knows only its own targets, so a second one would delete rows that the targets of the first
// have not had. A claim therefore names the one directory that deletes a file's rows by default.
//
// Claims are listed in the folder of the file, or in the root of the tenants' pattern. A file's default data
// directory has that list inside, which keeps the user's folder clean. A log there that has no list, because it
// was restored or is not upgraded yet, counts as a claim. The list is a hidden file, so that no pattern matches it.
package claims

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/run/appfile"
)

// claim has absolute paths, so it does not count for a copy of the file that was made without the directory.
type claim struct {
	Database string `json:"database"` // a file or a pattern
	Table    string `json:"table"`
	Dir      string `json:"dir"`

	// Folder is where the list was when the claim was stored.
	Folder string `json:"folder"`

	// IsFirm is true if the directory has `remove_rows: true`. Another one with that setting, such as a trial with
	// a copy of the settings, then cannot take the claim over.
	IsFirm bool `json:"firm"`
}

func (c claim) covers(file, table string) bool {
	pattern := appfile.ParsePattern(c.Database)
	return c.Table == tableKey(table) && (c.Database == file || pattern != nil && pattern.Matches(file))
}

// hasLapsed reports whether the directory's log is gone.
func (c claim) hasLapsed() bool {
	_, err := os.Stat(datadir.Database.In(c.Dir))
	return errors.Is(err, fs.ErrNotExist)
}

// seenFrom adapts a claim to a list that is now in folder, if the directory has come along. That is so after a
// move, and for a volume that has another path inside a container.
func (c claim) seenFrom(folder string) claim {
	database, databaseErr := filepath.Rel(c.Folder, c.Database)
	dir, dirErr := filepath.Rel(c.Folder, c.Dir)
	if databaseErr != nil || dirErr != nil {
		return c
	}

	moved := c
	moved.Folder, moved.Database, moved.Dir = folder, filepath.Join(folder, database), filepath.Join(folder, dir)
	if moved.Dir == c.Dir {
		return c
	}
	return moved
}

func resolved(path string) string { return platform.Resolve(platform.Absolute(path)) }

func tableKey(table string) string { return strings.ToLower(cmp.Or(table, "outbox")) }

// readClaims returns the claims of a folder that still count, the strongest first.
func readClaims(folder string) (claims []claim, err error) {
	text, err := os.ReadFile(datadir.Claims.In(folder))
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &claims); err != nil {
		return nil, err
	}

	for i, c := range claims {
		claims[i] = c.seenFrom(folder)
	}
	return slices.DeleteFunc(claims, claim.hasLapsed), nil
}

// claimIn returns the claim in a folder that covers a file's table, or the zero value.
func claimIn(folder, file, table string) claim {
	claims, err := readClaims(folder)
	if errors.Is(err, fs.ErrPermission) && folder == platform.DataDirOf(file) { // It is another user's data directory.
		return claim{Dir: folder}
	}

	for _, c := range claims {
		if c.covers(file, table) {
			return c
		}
	}
	return claim{}
}

// claimOf returns the claim to a file's table, or the zero value.
func claimOf(file, table string) claim {
	file = resolved(file)
	for path := file; path != filepath.Dir(path); path = filepath.Dir(path) {
		if c := claimIn(filepath.Dir(path), file, table); c.Dir != "" {
			return c
		}
	}

	defaultDir := platform.DataDirOf(file)
	if platform.Exists(datadir.Database.In(defaultDir)) && !platform.Exists(datadir.Claims.In(defaultDir)) {
		return claim{Dir: defaultDir}
	}
	return claimIn(defaultDir, file, table)
}

// OtherDir returns the data directory that has claimed a file's table, or "" if that is ownDir or none.
func OtherDir(file, table, ownDir string) string {
	if dir := claimOf(file, table).Dir; dir != resolved(ownDir) {
		return dir
	}
	return ""
}

// Claimant is a data directory that wants to delete the rows of a table.
type Claimant struct {
	Dir, Table string
	IsFirm     bool // It has `remove_rows: true`.
}

// YieldsTo returns the other data directory whose claim keeps this one from deleting a file's rows, or "".
func (c Claimant) YieldsTo(file string) string {
	current := claimOf(file, c.Table)
	if current.Dir == resolved(c.Dir) || c.IsFirm && !current.IsFirm {
		return ""
	}
	return current.Dir
}

// EnsureOwnList gives the default data directory of one of the files an empty list, so that its log alone is no claim.
func (c Claimant) EnsureOwnList(files []string) error {
	dir := resolved(c.Dir)
	isDefaultDir := slices.ContainsFunc(files, func(file string) bool { return platform.DataDirOf(resolved(file)) == dir })

	path := datadir.Claims.In(dir)
	if !isDefaultDir || platform.Exists(path) {
		return nil
	}
	return platform.ReplaceFileDurably(path, []byte("[]\n"))
}

// ClaimPattern claims the files of all tenants.
func (c Claimant) ClaimPattern(pattern *appfile.Pattern) error { return c.store(pattern.Resolved()) }

// ClaimFile claims a file unless it must yield to another data directory.
func (c Claimant) ClaimFile(file string) error {
	file = resolved(file)
	current, dir := claimOf(file, c.Table), resolved(c.Dir)
	switch {
	case c.YieldsTo(file) != "", current.Dir == dir && current.IsFirm == c.IsFirm:
		return nil
	case current.Dir == dir:
		return c.store(current.Folder, file)
	case current.Dir == "" && dir == platform.DataDirOf(file):
		return c.store(dir, file)
	}
	return c.store(filepath.Dir(file), file)
}

// store adds this directory's claim to the list in a folder, or updates it.
func (c Claimant) store(folder, database string) error {
	own := claim{Database: database, Table: tableKey(c.Table), Dir: resolved(c.Dir), Folder: folder, IsFirm: c.IsFirm}
	stored, _ := readClaims(folder) // A list that is missing or damaged is replaced.

	claims := slices.Clone(stored)
	isOwn := func(other claim) bool {
		return other.Database == own.Database && other.Table == own.Table && other.Dir == own.Dir
	}
	if index := slices.IndexFunc(claims, isOwn); index >= 0 {
		claims[index] = own
	} else {
		claims = append(claims, own)
	}

	isLoose := func(c claim) bool { return !c.IsFirm }
	isFirm := func(c claim) bool { return c.IsFirm }
	claims = append(slices.DeleteFunc(slices.Clone(claims), isLoose), slices.DeleteFunc(claims, isFirm)...)
	if slices.Equal(claims, stored) {
		return nil
	}

	text, err := json.Marshal(claims)
	if err != nil {
		return err
	}
	path := datadir.Claims.In(folder)
	if err := platform.ReplaceFileDurably(path, append(text, '\n')); err != nil {
		return err
	}
	if folder == own.Dir {
		return nil
	}
	return os.Chmod(path, 0o644) // The outlog of another user must see it too.
}

// OtherDirAdvice is for a data directory that keeps rows because another one has claimed their file.
var OtherDirAdvice = "if that directory is no longer used, delete or rename it, and restart; " +
	"if it is gone already, delete " + datadir.Claims.Name + " next to the database instead"
