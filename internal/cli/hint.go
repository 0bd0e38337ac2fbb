package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"outlog/broker"
	"outlog/internal/health"
	"outlog/outbox"
	"outlog/store"
)

// hints give the next step for errors that do not include one. The first match is used.
var hints = []struct {
	fits func(error) bool
	hint string
}{
	{is(store.ErrMissing), "`outlog serve` makes one, --dir names another directory"},
	{is(outbox.ErrNotFound), "`outlog events` lists those that are there"},
	{is(broker.ErrInsecure), "OUTLOG_NATS_TOKEN sets the token, --nats-cert and --nats-key the certificate"},
	{is(syscall.ENOTDIR), "--dir names another"},
	{is(store.ErrNotSynced), "look at the disk, which failed to write; what was committed is there again after a start, unless the power fails before"},
}

func is(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

// errorLine is an error as it is shown: on one line, with what to do next. It is empty if the
// reader of the output has closed the pipe.
func errorLine(ctx context.Context, err error) string {
	switch {
	case errors.Is(err, syscall.EPIPE):
		return ""
	case ctx.Err() != nil && errors.Is(err, context.Canceled):
		return "interrupted"
	}
	line := printable(strings.ReplaceAll(err.Error(), "\n", "; "))
	for _, h := range hints {
		if h.fits(err) {
			return fmt.Sprintf("%s; %s", line, h.hint)
		}
	}
	if _, advice := health.OfError(err); advice != "" {
		return fmt.Sprintf("%s; %s", line, advice)
	}
	return line
}

// inDir is health.InDir for a directory that has to be named on the command line. For
// `outlog run`, dir is "" when it follows from the application's file.
func inDir(text, dir string) string {
	if dir == "" || dir == defaultDir() {
		return text
	}
	return health.InDir(text, dir)
}
