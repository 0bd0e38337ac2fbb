package settings

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"outlog/internal/run/appfile"
	"outlog/internal/run/capture"
)

// This file says what the settings mean for each of the application's files.

// IsSite reports whether the node uploads its log to a headquarters.
func (c *Config) IsSite() bool { return c.Site != "" || c.Join != "" }

// Files returns the paths in the setting database, except the pattern for tenants' files.
func (c *Config) Files() []string {
	return slices.DeleteFunc(slices.Clone(c.Databases), func(path string) bool {
		return c.Pattern != nil && path == c.Pattern.String()
	})
}

// TenantFiles returns the files that the pattern matches now; see appfile.Pattern.Files. It
// leaves out the files that are listed by name, the data directory, the archive and the backups.
func (c *Config) TenantFiles() (map[string]string, error) {
	if c.Pattern == nil {
		return nil, nil
	}

	except := append(c.Files(), c.Dir)
	if c.Archive != "" {
		except = append(except, c.Archive)
	}
	if c.Backups.Dir != "" && c.Pattern.MayReach(c.Backups.Dir) {
		except = append(except, c.Backups.Dir)
	}
	return c.Pattern.Files(except)
}

// NewSource returns the reader of an application's file.
func (c *Config) NewSource(path string, log *slog.Logger) (*appfile.File, error) {
	return appfile.New(appfile.Options{
		Path:           path,
		Table:          c.Table,
		Columns:        c.Columns,
		Optional:       c.OutboxOptional(path),
		AllowNetworkFS: c.AllowNetworkFS,
		OtherDir:       c.Redact(c.Claimant().YieldsTo(path)),
		Logger:         log,
	})
}

// CapturedTables returns the captured tables of an application's file.
func (c *Config) CapturedTables(path string) []capture.Spec {
	return slices.DeleteFunc(slices.Clone(c.Capture), func(s capture.Spec) bool { return s.Database != path })
}

// ReadsOutbox reports whether outlog reads a file's outbox table. `outbox: false` applies only
// to files with captured tables.
func (c *Config) ReadsOutbox(path string) bool {
	return c.Outbox == nil || *c.Outbox || len(c.CapturedTables(path)) == 0
}

// OutboxOptional reports whether the settings allow a file to have no outbox table. A table
// that outlog has read before is still required.
func (c *Config) OutboxOptional(path string) bool {
	return len(c.CapturedTables(path)) > 0 && c.Table == "" && len(c.Columns) == 0
}

// OnlyCaptureAdvice is for errors about the outbox table of a file that has captured tables.
const OnlyCaptureAdvice = "If you use only capture, set `outbox: false`"

// WithOnlyCaptureAdvice adds OnlyCaptureAdvice to an error about a file's outbox table, if the
// file has captured tables.
func (c *Config) WithOnlyCaptureAdvice(path string, err error) error {
	if errors.Is(err, appfile.ErrTable) && len(c.CapturedTables(path)) > 0 {
		return fmt.Errorf("%w. %s", err, OnlyCaptureAdvice)
	}
	return err
}
