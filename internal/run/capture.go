package run

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/typepattern"
	"outlog/internal/run/appfile"
	"outlog/internal/run/capture"
	"outlog/internal/run/settings"
)

// resolveCaptureFiles decides which of the application's files has each captured table, and stores that
// path in the table's Database. It returns an error if the settings leave the file unclear, or if
// `outbox: false` leaves no source of events.
func (c *Config) resolveCaptureFiles() error {
	paths := c.Files()
	realPaths := make([]string, len(paths))
	if len(c.Capture) > 0 {
		for i, path := range paths {
			realPaths[i] = realPath(path)
		}
	}

	var errs []error
	for i := range c.Capture {
		spec := &c.Capture[i]
		fileIndex := slices.Index(realPaths, realPath(spec.Database))
		namesListedFile := spec.Database != "" && fileIndex >= 0
		refersToPattern := c.Pattern != nil && (len(paths) == 0 || spec.Database == c.Pattern.String())

		switch {
		case namesListedFile:
			spec.Database = paths[fileIndex]
		case refersToPattern:
			return c.Errorf("capture",
				"a table is captured in one file, and not in those of a pattern; list its file under database, too")
		case len(paths) == 0:
			return c.Errorf("capture", "the application's file is missing; add database: FILE at the top level")
		case spec.Database != "":
			errs = append(errs, c.Errorf(settings.CaptureKey(spec.Table, "database"),
				"the top-level key database does not list this file; add it there"))
		case len(c.Databases) > 1:
			errs = append(errs, c.Errorf(settings.CaptureKey(spec.Table, ""),
				"database lists several files; add database: FILE to say which has this table"))
		default:
			spec.Database = paths[0]
		}
		c.warnOfCapturedTypes(*spec)
	}

	isOutboxDisabled := c.Outbox != nil && !*c.Outbox
	if isOutboxDisabled && len(c.Capture) == 0 {
		errs = append(errs, c.Errorf("outbox",
			"no table is captured, so there would be no events; remove this setting, or add tables under capture"))
	}
	return errors.Join(errs...)
}

// warnOfCapturedTypes warns of a likely typing error in a target's `types`, such as users.inserted
// for users.created. It looks for patterns that begin with the name of spec's table, but match no
// event type of any captured table.
func (c *Config) warnOfCapturedTypes(spec capture.Spec) {
	for _, target := range c.Targets {
		for _, pattern := range target.Types {
			matches := func(other capture.Spec) bool {
				return slices.ContainsFunc(other.Types(), typepattern.Matcher(pattern))
			}
			namesTable := strings.HasPrefix(pattern, spec.Table+".") || strings.HasPrefix(pattern, spec.Name()+".")
			if !namesTable || slices.ContainsFunc(c.Capture, matches) {
				continue
			}

			types := spec.Types()
			last := len(types) - 1
			c.Warnings = append(c.Warnings, fmt.Sprintf(
				"deliver.%s.types: %q matches no event of table %s; those are %s and %s",
				target.Name, pattern, spec.Table, strings.Join(types[:last], ", "), types[last]))
		}
	}
}

// validateNewTables returns an error for each newly listed table that cannot be captured. It skips
// the tables that were captured before: a problem with one of them must not prevent a start,
// because the other tables and the deliveries must continue.
func validateNewTables(
	ctx context.Context, file *appfile.File, specs []capture.Spec, storedTables []capturestate.Table,
) (err error) {
	reader := file.Reader()
	for _, spec := range specs {
		isNew := findStoredTable(storedTables, spec).Since == nil
		if isNew {
			err = errors.Join(err, capture.Validate(ctx, reader, spec))
		}
	}
	return errors.Join(err, reader.Close())
}

// findStoredTable returns the stored state of a table, or the zero value if there is none.
func findStoredTable(storedTables []capturestate.Table, spec capture.Spec) capturestate.Table {
	for _, table := range storedTables {
		if strings.EqualFold(table.Name, spec.Table) {
			return table
		}
	}
	return capturestate.Table{}
}

// openCaptures sets up change data capture for each file that has captured tables. files[i] must be
// the file at Config.Files()[i].
func (r *Runner) openCaptures(ctx context.Context, files []*appfile.File) error {
	config, db := r.currentConfig(), r.node.Store()
	paths := config.Files()
	storedTables, err := capturestate.List(ctx, db.Reader())
	if err != nil {
		return err
	}

	for i, file := range files {
		if err := validateNewTables(ctx, file, config.CapturedTables(paths[i]), storedTables); err != nil {
			return err
		}
	}
	if err := capture.Register(ctx, db, config.Capture); err != nil {
		return err
	}

	opts := capture.Options{
		Restored: r.isRestored,
		Expected: r.opts.Application != nil,
		Redact:   config.Redact,
		Logger:   r.opts.Logger.With("component", "capture"),
	}
	for i := range files {
		specs := config.CapturedTables(paths[i])
		if len(specs) == 0 {
			continue
		}

		fileCapture, err := capture.New(ctx, r.node, files[i].Reader(), specs, opts)
		if err != nil {
			return err
		}
		r.captures = append(r.captures, fileCapture)
	}
	return nil
}
