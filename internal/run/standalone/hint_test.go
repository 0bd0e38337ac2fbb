package standalone

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/cli"
	"outlog/internal/health"
	"outlog/outbox"
	"outlog/store"
)

// TestErrorLine: an error is one line, and ends with what to do next.
func TestErrorLine(t *testing.T) {
	wrap := func(err error) error { return fmt.Errorf("open it: %w", err) }
	for want, err := range map[string]error{
		"open it: no database here; `outlog run` creates one, and --dir selects another directory": wrap(store.ErrMissing),
		"open it: not an outlog database":                                                                                                  wrap(store.ErrForeign), // those say it themselves
		"open it: no such event; `outlog events` lists the events in the log":                                                              wrap(outbox.ErrNotFound),
		"open it: database unavailable; " + health.AdviceDisk:                                                                              wrap(store.ErrUnavailable),
		"open it: read-only file system; " + health.AdviceReadOnly:                                                                         wrap(syscall.EROFS),
		"open it: permission denied; " + health.AdviceOwner:                                                                                wrap(syscall.EACCES),
		"open it: insecure listener; set the token with --nats-token or its variable, and the certificate with --nats-cert and --nats-key": wrap(broker.ErrInsecure),
		"one; two; three": errors.Join(errors.New("one\ntwo"), errors.New("three")),
		"":                wrap(&fs.PathError{Op: "write", Path: "/dev/stdout", Err: syscall.EPIPE}),
	} {
		require.Equal(t, want, Program().ErrorLine(t.Context(), err))
	}
	enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
	require.NoError(t, os.Mkdir("data/outlog.db-wal", 0o700)) // SQLite cannot open that, even as root
	requireRefused(t, cli.ExitFailed, "status --dir data", "unable to open.*; `ls -la` of the directory")
	requireFinding(t, "doctor --dir data", health.SymptomReadOnly)
	require.NotContains(t, call(t, t.Context(), "doctor --dir data").stdout, health.SymptomDatabaseLocked)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.Equal(t, "interrupted", Program().ErrorLine(ctx, wrap(context.Canceled)))
	require.Equal(t, "open it: context canceled", Program().ErrorLine(t.Context(), wrap(context.Canceled)))
}
