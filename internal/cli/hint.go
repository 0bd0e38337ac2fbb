package cli

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"outlog/broker"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
	"outlog/internal/fleet"
	"outlog/internal/health"
	"outlog/internal/service"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// errorHints give the next step for errors that do not include one. The first match is used.
var errorHints = []struct {
	matches func(error) bool
	hint    string
}{
	{
		errorIs(locate.ErrNothingHere),
		"`outlog init` sets outlog up for an application's database, and --dir selects a data directory elsewhere",
	},
	{errorIs(store.ErrMissing), "`outlog run` creates one, and --dir selects another directory"},
	{errorIs(outbox.ErrNotFound), "`outlog events` lists the events in the log"},
	{
		errorIs(broker.ErrInsecure),
		"set the token with --nats-token or its variable, and the certificate with --nats-cert and --nats-key",
	},
	{errorIs(syscall.ENOTDIR), "--dir selects another directory"},
	{errorIs(sql.ErrNoRows), "the log may be damaged; `outlog recover` checks it, and says how to continue"},
	{
		errorIs(node.ErrDiskBudget),
		"the rows wait in the application's table; free some space, raise max_disk, or see `outlog prune --help`",
	},
	{
		errorIs(platform.ErrSyncFailed),
		"check the disk, which failed to write; committed events are available again after a restart, unless the power fails first",
	},
	{func(err error) bool { return errors.As(err, new(*service.ListenError)) }, "--http 127.0.0.1:0 picks a free port"},
}

func errorIs(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

// errorLine formats an error as one line that ends with what to do next. It returns "" if the
// reader of the output has closed the pipe.
func errorLine(ctx context.Context, err error) string {
	switch {
	case errors.Is(err, syscall.EPIPE):
		return ""
	case ctx.Err() != nil && errors.Is(err, context.Canceled):
		return "interrupted"
	}

	line := human.Printable(fleet.HideTokens(strings.ReplaceAll(err.Error(), "\n", "; ")))
	if isCarried(ctx) && errors.Is(err, store.ErrMissing) {
		return line + "; the program creates one at its first start, and --dir selects another directory"
	}
	for _, h := range errorHints {
		if h.matches(err) {
			return fmt.Sprintf("%s; %s", line, h.hint)
		}
	}
	if _, advice := health.ClassifyError(err); advice != "" {
		return fmt.Sprintf("%s; %s", line, advice)
	}
	return line
}

// WithDirFlag adds --dir to each outlog command that text recommends, so that the user can
// paste the command. It changes nothing if dir is "", which Program.HintDir returns for the default.
func WithDirFlag(text, dir string) string {
	if dir == "" {
		return text
	}
	return human.AddDirFlag(text, dir)
}

// AdviseIfLocked adds advice to the error that another process owns the data directory. It
// returns any other error unchanged.
func AdviseIfLocked(err error, advice string) error {
	if owned, ok := errors.AsType[*platform.OwnedError](err); ok && !owned.OtherName {
		// The error is not wrapped, so that callers further up do not replace this advice.
		return fmt.Errorf("%s; %s", owned.Error(), advice)
	}
	return err
}

// ErrorLine formats an error as a command of the program would.
func (p Program) ErrorLine(ctx context.Context, err error) string { return errorLine(p.bind(ctx), err) }
