package settings

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"outlog/internal/source/appfile"
	"outlog/internal/source/capture"
)

// This file says what the settings mean for each of the application's files.

func (c *Config) IsSite() bool { return c.Site != "" || c.Join != "" }

// Files returns the items of database that name one file.
func (c *Config) Files() []string {
	return slices.DeleteFunc(slices.Clone(c.Databases), func(path string) bool { return c.Pattern != nil && path == c.Pattern.String() })
}

// TenantFiles returns the other files that the pattern matches now; see appfile.Pattern.Files.
func (c *Config) TenantFiles() (map[string]string, error) {
	if c.Pattern == nil {
		return nil, nil
	}
	except := append(c.Files(), c.Dir)
	if c.Archive != "" {
		except = append(except, c.Archive)
	}
	return c.Pattern.Files(except)
}

// Source returns the reader of an application's file.
func (c *Config) Source(path string, log *slog.Logger) (*appfile.File, error) {
	return appfile.New(appfile.Options{Path: path, Table: c.Table, Columns: c.Columns, Optional: c.OutboxOptional(path), AllowNetworkFS: c.AllowNetworkFS, Logger: log})
}

// Captured returns the captured tables of an application's file.
func (c *Config) Captured(path string) []capture.Spec {
	return slices.DeleteFunc(slices.Clone(c.Capture), func(s capture.Spec) bool { return s.Database != path })
}

// ReadsOutbox reports whether a file's outbox table is read at all.
func (c *Config) ReadsOutbox(path string) bool {
	return c.Outbox == nil || *c.Outbox || len(c.Captured(path)) == 0
}

// OutboxOptional reports whether a file may be without an outbox table, unless that was read before.
func (c *Config) OutboxOptional(path string) bool {
	return len(c.Captured(path)) > 0 && c.Table == "" && len(c.Columns) == 0
}

const OnlyCapture = "If you use only capture, set `outbox: false`"

// WithoutOutbox adds to the error about a file's outbox table how to do without it.
func (c *Config) WithoutOutbox(path string, err error) error {
	if errors.Is(err, appfile.ErrTable) && len(c.Captured(path)) > 0 {
		return fmt.Errorf("%w. %s", err, OnlyCapture)
	}
	return err
}
