package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"outlog/internal/base/retry"
	"outlog/node"
)

// startOnHardLink starts a second service on a hard link to the database. Each name would get
// its own write-ahead log, so the second service must refuse to start, and the first must keep
// working.
func (f *faultInjector) startOnHardLink(ctx context.Context, _ *rand.Rand) (err error) {
	dir, err := os.MkdirTemp(f.dir, "second-name-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := os.Link(f.databasePath(), node.DatabasePath(dir)); err != nil {
		return errors.Join(errors.ErrUnsupported, err)
	}

	second := NewServer(dir)
	second.log = f.server.log
	defer second.Kill()
	err = second.Start(ctx)
	switch {
	case err == nil:
		return errors.New("a second service runs on a hard link to the database")
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case !strings.Contains(err.Error(), "in use by another process"):
		return fmt.Errorf("a second service was not refused for its hard link to the database: %w", err)
	}
	return nil
}

// startWithoutTempDir restarts the service with a temporary directory that cannot be created,
// because its parent is a file.
func (f *faultInjector) startWithoutTempDir(ctx context.Context, random *rand.Rand) error {
	if err := f.stopOrKill(ctx, random); err != nil {
		return err
	}
	badDir := filepath.Join(f.dir, tortureLog, "none")
	return f.server.Start(ctx, "TMPDIR="+badDir, "TMP="+badDir, "TEMP="+badDir)
}

// startWithFault returns a fault that restarts the service with --fault. The fault stays active
// until the next restart.
func startWithFault(fault string) func(*faultInjector, context.Context, *rand.Rand) error {
	return func(f *faultInjector, ctx context.Context, random *rand.Rand) error {
		if err := f.stopOrKill(ctx, random); err != nil {
			return err
		}

		f.server.extraFlags = []string{"--fault", fault}
		err := f.server.Start(ctx)
		f.server.extraFlags = nil
		if err != nil {
			return err
		}

		retry.Sleep(ctx, randomDuration(random, time.Second, 5*time.Second))
		return nil
	}
}
