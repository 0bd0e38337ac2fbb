package cli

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
		require.Equal(t, want, errorLine(withExtras(t.Context(), TestExtras), err))
	}
	enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
	require.NoError(t, os.Mkdir("data/outlog.db-wal", 0o700)) // SQLite cannot open that, even as root
	requireRefused(t, exitFailed, "status --dir data", "unable to open.*; `ls -la` of the directory")
	requireFinding(t, "doctor --dir data", health.SymptomReadOnly)
	require.NotContains(t, call(t, t.Context(), "doctor --dir data").stdout, health.SymptomDatabaseLocked)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.Equal(t, "interrupted", errorLine(ctx, wrap(context.Canceled)))
	require.Equal(t, "open it: context canceled", errorLine(t.Context(), wrap(context.Canceled)))
}

// TestAdviceIncludesDirFlag: a suggested command names the directory unless the command finds it by default.
func TestAdviceIncludesDirFlag(t *testing.T) {
	const text = "`outlog targets list` shows them, `outlog prune --help` how; look at `fuser x`"
	require.Equal(t, text, withDirFlag(text, "./outlog-data"))
	require.Equal(t, text, withDirFlag(text, ""))
	require.Equal(t, "`outlog targets list --dir 'my data'` shows them, `outlog prune --help` how; look at `fuser x`", withDirFlag(text, "my data"))
	require.Equal(t, "`outlog serve --dir new`", withDirFlag("`outlog serve --dir new`", "old"))
	t.Setenv("OUTLOG_DIR", "my data")
	require.Equal(t, text, withDirFlag(text, "my data"))
	require.Contains(t, withDirFlag(text, "./outlog-data"), "--dir ./outlog-data")
}
