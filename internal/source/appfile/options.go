package appfile

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/base/platform"
)

// Options configures a File. The zero value of each field but Path is its default.
type Options struct {
	// Path is the application's SQLite file. It need not exist yet. Symbolic links in it are
	// followed at each read. Required.
	Path string
	// Table is the name of the outbox table. Empty: DefaultTable.
	Table string
	// Columns names the table's columns where they have other names than those of
	// `outlog init`: for example aggregate_id: order_id. A value in single quotes is a
	// constant: aggregate_type: 'order'.
	Columns map[string]string
	// Optional says that the file is read for its other tables. A table that has the outbox table's
	// name but not its columns then belongs to the application, and counts as missing.
	Optional bool
	// AllowNetworkFS allows a file on a network file system. Default:
	// refuse it.
	AllowNetworkFS bool
	// Trim is for a command that runs alongside the intake process. The command does not
	// claim the file, and Remove waits for its turn like any other writer. It needs no proof
	// of shared locks, because an operator has asked for it. Default: off.
	Trim bool
	// Logger receives the messages about the file. nil: none.
	Logger *slog.Logger
}

func (o Options) withDefaults() (Options, error) {
	if o.Path == "" {
		return o, fmt.Errorf("%w: Path is empty", ErrInvalidOption)
	}
	var err error
	if o.Path, err = filepath.Abs(o.Path); err != nil {
		return o, err
	}
	for _, name := range slices.Sorted(maps.Keys(o.Columns)) {
		if !slices.Contains(columnNames, name) {
			return o, fmt.Errorf("%w: Columns has %q, must be of %v", ErrInvalidOption, name, columnNames)
		}
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return o, nil
}

func (o Options) table() string { return cmp.Or(o.Table, DefaultTable) }

// column returns what the table calls a column, or a constant in quotes.
func (o Options) column(name string) string { return cmp.Or(o.Columns[name], name) }

// constant returns the text of a value of Options.Columns that is in single quotes.
func constant(value string) (text string, ok bool) {
	if len(value) < 2 || !strings.HasPrefix(value, "'") || !strings.HasSuffix(value, "'") {
		return "", false
	}
	return value[1 : len(value)-1], true
}

// Dir returns the default data directory for an application's file. If the path is a symbolic link,
// that is an existing directory next to its target, or else one next to the link. A new one is named
// after the link only if both are in one folder, because a deploy may replace the link's folder.
func Dir(path string) string {
	target, link := platform.Resolve(path), filepath.Join(platform.Resolve(filepath.Dir(path)), filepath.Base(path))
	folder := func(file string) string { return platform.Resolve(platform.Absolute(filepath.Dir(file))) }
	if _, err := os.Readlink(path); err != nil {
		return target + DirSuffix
	}
	_, atTarget := os.Lstat(target + DirSuffix)
	_, atLink := os.Lstat(link + DirSuffix)
	if errors.Is(atTarget, fs.ErrNotExist) && (atLink == nil || folder(link) == folder(target)) {
		return link + DirSuffix
	}
	return target + DirSuffix
}

// DirSuffix ends the name of such a directory.
const DirSuffix = ".outlog"
