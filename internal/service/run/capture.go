package run

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/base/typepattern"
	"outlog/internal/service/settings"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capture"
	"outlog/internal/source/capturestate"
)

// checkCapture assigns each captured table to one of the application's files.
func (c *Config) checkCapture() error {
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

// warnOfCapturedTypes warns of each pattern in a target's `types` that begins with the name of a
// captured table, but matches no event type of any captured table.
func (c *Config) warnOfCapturedTypes(s capture.Spec) {
	for _, t := range c.Targets {
		for _, pattern := range t.Types {
			matches := func(other capture.Spec) bool {
				return slices.ContainsFunc(other.Types(), typepattern.Matcher(pattern))
			}
			namesTable := strings.HasPrefix(pattern, s.Table+".") || strings.HasPrefix(pattern, s.Name()+".")
			if !namesTable || slices.ContainsFunc(c.Capture, matches) {
				continue
			}

			types := s.Types()
			last := len(types) - 1
			c.Warnings = append(c.Warnings, fmt.Sprintf(
				"deliver.%s.types: %q matches no event of table %s; those are %s and %s",
				t.Name, pattern, s.Table, strings.Join(types[:last], ", "), types[last]))
		}
	}
}

// validateNewTables returns an error for each newly listed table that cannot be captured. It skips
// the tables that were captured before: a problem with one of them must not prevent a start,
// because the other tables and the deliveries must continue.
func mayCapture(
	ctx context.Context, file *appfile.File, specs []capture.Spec, known []capturestate.Table,
) (err error) {
	reader := file.Reader()
	for _, s := range specs {
		isNew := knownAs(known, s).Since == nil
		if isNew {
			err = errors.Join(err, capture.Validate(ctx, reader, s))
		}
	}
	return errors.Join(err, reader.Close())
}

// findStoredTable returns the stored state of a table, or the zero value if there is none.
func knownAs(known []capturestate.Table, s capture.Spec) capturestate.Table {
	for _, table := range known {
		if strings.EqualFold(table.Name, s.Table) {
			return table
		}
	}
	return capturestate.Table{}
}

// openCaptures creates a capture for each file that has captured tables. The files are in the order
// of Config.Files.
func (r *Runner) openCaptures(ctx context.Context, files []*appfile.File) error {
	c, db := r.config, r.node.Store()
	paths := c.Files()
	known, err := capturestate.List(ctx, private.Reader(db))
	if err != nil {
		return err
	}

	for i, file := range files {
		if err := mayCapture(ctx, file, c.Captured(paths[i]), known); err != nil {
			return err
		}
	}
	if err := capture.Register(ctx, db, c.Capture); err != nil {
		return err
	}

	o := capture.Options{
		Restored: r.restored,
		Expected: r.o.Application != nil,
		Redact:   c.Redact,
		Logger:   r.o.Logger.With("component", "capture"),
	}
	for i := range files {
		specs := c.Captured(paths[i])
		if len(specs) == 0 {
			continue
		}

		fileCapture, err := capture.New(ctx, r.node, files[i].Reader(), specs, o)
		r.captures = append(r.captures, fileCapture)
		if err != nil {
			return err
		}
	}
	return nil
}
