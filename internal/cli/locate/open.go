package locate

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/laststart"
	"outlog/internal/base/platform"
	"outlog/internal/cli/sidecar"
	"outlog/internal/health"
	"outlog/store"
)

// OpenReader opens the directory's database for reading, whether or not a node is running.
func (l Log) OpenReader(ctx context.Context, migrations ...store.Migrations) (*store.Engine, error) {
	return l.accept(store.OpenReader(ctx, l.Database(), migrations...))
}

// OpenAnyVersion is like OpenReader, but accepts a log that is not migrated yet; see store.OpenAnyVersion.
func (l Log) OpenAnyVersion(ctx context.Context) (*store.Engine, error) {
	return l.accept(store.OpenAnyVersion(ctx, l.Database()))
}

// OpenWriter opens the directory's database for writing, whether or not a node is
// running. The database must be at this program's version.
func (l Log) OpenWriter(ctx context.Context) (*store.Engine, error) {
	return l.accept(serviceclient.OpenTables(ctx, l.Database()))
}

// CheckProduct returns sidecar.ErrNotLinked if this binary cannot work on the log. It leaves all other problems of
// the log to the command.
func (l Log) CheckProduct(ctx context.Context) error {
	db, err := l.OpenAnyVersion(ctx)
	if errors.Is(err, sidecar.ErrNotLinked) {
		return err
	}
	if err != nil {
		return nil
	}
	return db.Close()
}

// accept passes on an open log, unless this binary cannot work on it.
func (l Log) accept(db *store.Engine, err error) (*store.Engine, error) {
	if err != nil {
		return nil, l.explainOpenError(err)
	}
	if db.IsRunLog() && l.Sidecar == nil && !l.wasStartedByGoProgram() {
		return nil, errors.Join(fmt.Errorf("cannot use the log in %s: %w", l, sidecar.ErrNotLinked), db.Close())
	}
	return db, nil
}

// wasStartedByGoProgram reports whether the last start was a Go program's. That may have taken over a log of `outlog run`.
func (l Log) wasStartedByGoProgram() bool {
	record, found, _ := laststart.Read(l.Database())
	return found && record.Kind == laststart.GoProgram
}

// SeesImports reports whether an open log has imported an application's rows, and this binary can examine those.
func (l Log) SeesImports(db *store.Engine) bool { return db.IsRunLog() && l.Sidecar != nil }

// explainOpenError makes an error from opening the log more helpful.
func (l Log) explainOpenError(err error) error {
	if errors.Is(err, store.ErrMissing) {
		if err := platform.CheckLink(l.Folder()); err != nil {
			return err
		}
	}
	if l.Sidecar != nil {
		err = l.Sidecar.ExplainOpenError(l.Path, l.Options().Dir, err)
	}

	if errors.Is(err, store.ErrOlder) {
		return l.withLastFailure(err)
	}
	return err
}

// withLastFailure adds why the last start has failed, if it has. That start may have been the migration.
func (l Log) withLastFailure(err error) error {
	record, _, _ := laststart.Read(l.Database()) // Without a record, no failure is known.
	if record.Failure == "" {
		return err
	}
	return fmt.Errorf("%w. The last start ended with an error: %s", err, record.Failure)
}

// WhyWaiting returns why an `outlog run` waits for the log's data directory, or nil if none does.
func (l Log) WhyWaiting() *health.Reason {
	if l.Sidecar == nil {
		return nil
	}
	// A plain file has no data directory, but may be just what keeps the service from creating one there.
	return l.Sidecar.WhyWaiting(cmp.Or(l.Options().Dir, l.Path))
}

// HasRunWithArchive reports whether an `outlog run` last ran there with an archive.
func (l Log) HasRunWithArchive() bool { return l.Sidecar != nil && l.Sidecar.UsesArchive(l.Folder()) }

// Checks returns the consistency checks that an open log needs in addition to those of every log.
func (l Log) Checks(db *store.Engine) []store.Check {
	if !l.SeesImports(db) {
		return nil
	}
	return []store.Check{l.Sidecar.ImportCheck()}
}
