package cli

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"syscall"

	"outlog/broker"
	"outlog/internal/base/human"
	"outlog/internal/fleet"
	"outlog/internal/maintenance/health"
	"outlog/internal/service"
	"outlog/internal/service/locate"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// errorHints give the next step for errors that do not include one. The first match is used.
var errorHints = []struct {
	matches func(error) bool
	hint    string
}{
	{errorIs(locate.ErrNothingHere), "`outlog init` sets outlog up for an application's database, and --dir selects a data directory elsewhere"},
	{errorIs(store.ErrMissing), "`outlog run` creates one, and --dir selects another directory"},
	{errorIs(outbox.ErrNotFound), "`outlog events` lists the events in the log"},
	{errorIs(broker.ErrInsecure), "set the token with --nats-token or its variable, and the certificate with --nats-cert and --nats-key"},
	{errorIs(syscall.ENOTDIR), "--dir selects another directory"},
	{errorIs(sql.ErrNoRows), "the log may be damaged; `outlog recover` checks it, and says how to continue"},
	{errorIs(node.ErrDiskBudget), "the rows wait in the application's table; free some space, raise max_disk, or see `outlog prune --help`"},
	{errorIs(store.ErrNotSynced), "check the disk, which failed to write; committed events are available again after a restart, unless the power fails first"},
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

// withDirFlag adds --dir to each outlog command that text recommends, so that the user can
// paste the command. It changes nothing if dir is the default, or is "" because `outlog run`
// derives it from the application's file.
func withDirFlag(text, dir string) string {
	if dir == "" || dir == locate.DefaultDir() {
		return text
	}
	return human.AddDirFlag(text, dir)
}

// rewordedError changes the text of an error, and keeps its type for errors.As.
type rewordedError struct {
	error
	reword func(string) string
}

func (e *rewordedError) Error() string { return e.reword(e.error.Error()) }
func (e *rewordedError) Unwrap() error { return e.error }

// usageHints give the next step for command lines that similar programs accept.
var usageHints = []struct {
	pattern *regexp.Regexp
	hint    string
}{
	{regexp.MustCompile(`^(unknown flag -+(config|c|f)|unexpected argument \S+\.ya?ml)(,|$)`), "name the configuration with --file"},
	{regexp.MustCompile(`^unexpected argument \S+\.(db|sqlite3?)(,|$)`), "name the application's file with --db"},
	{regexp.MustCompile(`^unexpected argument \S+\.outlog/?(,|$)`), "name the data directory with --dir"},
	{regexp.MustCompile(`^unexpected argument (redrive|replay)(,|$)`), "`outlog retry` sends failed events now, and `outlog resend` sends delivered ones again"},
	{regexp.MustCompile(`^unknown flag --consumer(,|$)`), "--target also names a Go consumer"},
	{regexp.MustCompile(`^unexpected argument (reset|remove)(,|$)`), "see `outlog targets --help`"},
	{regexp.MustCompile(`^unexpected argument logs?(,|$)`), "the service writes its log to stderr; see `outlog history --help` for incidents, and `outlog deliveries --help` for failed events"},
	{regexp.MustCompile(`^unexpected argument restore(,|$)`), "to restore a backup, stop outlog, rename its data directory, and put a copy of the backup in its place"},
}

// commandHints are usageHints for single commands. They match "COMMAND: ERROR", and $1 in a hint
// stands for the first group.
var commandHints = []struct {
	pattern *regexp.Regexp
	hint    string
}{
	{regexp.MustCompile(`^deliveries: unexpected argument`), "name a target with --target"},
	{regexp.MustCompile(`^deliveries: unknown flag --(failing|dead|waiting|delivered)$`), "write --state $1"},
	{regexp.MustCompile(`^((status|doctor|history): unexpected argument|(status|doctor|history|events): unknown flag --target)`), "it covers all targets; to list the events of one target, see `outlog deliveries --help`"},
	{regexp.MustCompile(`^targets( list)?: unexpected argument`), "to list the events of one target, see `outlog deliveries --help`"},
	{regexp.MustCompile(`^(retry|discard): unknown flag --status`), "select the events of one response with --fingerprint; see `outlog deliveries --help`"},
	{regexp.MustCompile(`^(pause|resume): unknown flag --target`), "write the target's name without the flag"},
}

// missingValueMessages reword the parser's errors about a flag that no value follows. The first match is used.
var missingValueMessages = []struct {
	pattern *regexp.Regexp
	text    string
}{
	{regexp.MustCompile(`^(--since|--until): expected \w+ value but got "-(\d\w*)".*`), "$1 counts back from now; write $1 $2"},
	{regexp.MustCompile(`^(--\S+): expected \w+ value but got "(-.*)" \(\w+ flag\).*`), "$1 needs a value; if $2 is that value, write $1=$2"},
	{regexp.MustCompile(`^(--\S+): expected \w+ value but got "EOL".*`), "$1 needs a value"},
}

// usageErrorLine rewrites an error of the parser so that it says what to do. command is the
// name of the selected command, or "" if there is none.
func usageErrorLine(command, text string) string {
	text = fleet.HideTokens(text)
	for _, m := range missingValueMessages {
		if m.pattern.MatchString(text) {
			return m.pattern.ReplaceAllString(text, m.text)
		}
	}

	for _, h := range usageHints {
		if found := h.pattern.FindString(text); found != "" {
			return strings.TrimSuffix(found, ",") + "; " + h.hint
		}
	}

	for _, h := range commandHints {
		if found := h.pattern.FindString(command + ": " + text); found != "" && !strings.Contains(text, "did you mean") {
			return text + "; " + h.pattern.ReplaceAllString(found, h.hint)
		}
	}
	return text
}
