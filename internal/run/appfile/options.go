package appfile

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/admin/intakestate"
)

// Options configures a File. The zero value of each field but Path is its default.
type Options struct {
	// Path is the application's SQLite file. It need not exist yet. Symbolic links in it are
	// followed at each read. Required.
	Path string
	// Table is the name of the outbox table. Empty: intakestate.DefaultTable.
	Table string
	// Columns maps the column names of `outlog init` to the table's own names, where they differ:
	// for example aggregate_id: order_id. A value in single quotes is a constant:
	// aggregate_type: 'order'.
	Columns map[string]string
	// Optional says that the file is read for its other tables. A table that has the outbox table's
	// name but not its columns then belongs to the application, and counts as missing.
	Optional bool
	// OtherDir is another data directory whose targets need the rows, or "".
	OtherDir string
	// AllowNetworkFS allows a file on a network file system, which is refused by default.
	AllowNetworkFS bool
	// Trim is set by `outlog trim`, which runs alongside the service. The File then does not claim
	// the file, and Remove waits for the write lock like any other writer. Remove needs no lock
	// proof either, because an operator has asked for the deletion.
	Trim bool
	// Logger receives the messages about the file. If it is nil, they are discarded.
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
			return o, fmt.Errorf("%w: Columns has the unknown key %q; valid keys: %v",
				ErrInvalidOption, name, columnNames)
		}
	}

	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return o, nil
}

func (o Options) tableName() string { return cmp.Or(o.Table, intakestate.DefaultTable) }

// columnName returns the table's own name for one of outlog's columns, or a constant in quotes.
func (o Options) columnName(name string) string { return cmp.Or(o.Columns[name], name) }

// parseConstant returns the text of a value of Options.Columns that is in single quotes.
func parseConstant(value string) (text string, ok bool) {
	if len(value) < 2 || !strings.HasPrefix(value, "'") || !strings.HasSuffix(value, "'") {
		return "", false
	}
	return value[1 : len(value)-1], true
}
