package appfile

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"

	"outlog/internal/platform"
)

// Options configures a File. The zero value of each field but Path is its default.
type Options struct {
	// Path is the application's SQLite file. It need not exist yet. Required.
	Path string
	// Table is the name of the outbox table. Empty: DefaultTable.
	Table string
	// Columns names the table's columns where they have other names than those of
	// `outlog init`: for example aggregate_id: order_id.
	Columns map[string]string
	// AllowNetworkFS allows a file on a network file system. Default:
	// refuse it.
	AllowNetworkFS bool
	// Trim is for a command that runs alongside the intake process. The command does not
	// claim the file, and Remove waits for its turn instead of skipping rows. Default: off.
	Trim bool
	// Logger receives the messages about the file. nil: none.
	Logger *slog.Logger
}

func (o Options) withDefaults() (Options, error) {
	if o.Path == "" {
		return o, fmt.Errorf("%w: Path is empty", ErrInvalidOption)
	}
	path, err := filepath.Abs(o.Path)
	if err != nil {
		return o, err
	}
	o.Path = platform.Resolve(path)
	o.Table = cmp.Or(o.Table, DefaultTable)
	for _, name := range slices.Sorted(maps.Keys(o.Columns)) {
		if !slices.Contains(columnNames, name) {
			return o, fmt.Errorf("%w: Columns has %q, must be of %v", ErrInvalidOption, name, columnNames)
		}
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return o, nil
}

// column returns what the table calls a column.
func (o Options) column(name string) string { return cmp.Or(o.Columns[name], name) }

// Dir returns the data directory of a node beside an application's file.
func Dir(path string) string { return platform.Resolve(path) + DirSuffix }

// DirSuffix ends the name of such a directory.
const DirSuffix = ".outlog"
