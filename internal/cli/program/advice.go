package program

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/logrow"
	"outlog/internal/base/platform"
	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// DescribeForeign describes the user's own program to which a log belongs, for messages: "the
// program with the consumers a, b". It returns "" if the log belongs to an application that is
// built into outlog, such as the example shop, or has never been used.
func (p Program) DescribeForeign(ctx context.Context, db *store.Engine) (string, error) {
	if p.plugin != nil {
		return "", nil
	}
	if p.isCarried {
		return "this program", nil
	}

	reader := db.Reader()
	names, err := consumerstate.Names(ctx, reader)
	if err != nil {
		return "", err
	}
	if len(names) > 0 {
		return "the program with the consumers " + human.Printable(strings.Join(names, ", ")), nil
	}

	var isUsed bool
	err = reader.
		QueryRowContext(ctx, `SELECT pruned_through > 0 OR EXISTS (SELECT 1 FROM outbox) FROM `+logrow.RowSQL).
		Scan(&isUsed)
	if err != nil {
		return "", err
	}
	if !isUsed {
		return "", nil
	}
	return "a program without consumers", nil
}

// CheckUsableByRun returns an error if the log belongs to a built-in application. `outlog run` must
// not use such a log, because it would begin to deliver that application's events.
func (p Program) CheckUsableByRun(dir string) error {
	if p.lookalike != nil {
		return fmt.Errorf("the log in %s has the tables of %s; choose another directory with --dir", dir, p.lookalike.Title)
	}
	if p.plugin == nil {
		return nil
	}
	return fmt.Errorf("the log in %s belongs to %s, which `outlog %s` runs; choose another directory with --dir",
		dir, p.Title, p.plugin.Command)
}

// StartAdvice says how to start the program.
func (p Program) StartAdvice(ctx context.Context, db *store.Engine) (string, error) {
	foreignProgram, err := p.DescribeForeign(ctx, db)
	if err != nil {
		return "", err
	}

	switch {
	case p.IsRun:
		command := platform.BySystem(
			"systemctl start outlog", "sudo launchctl kickstart system/outlog", "schtasks /run /tn outlog")
		return "start it again with outlog run, or with `" + command + "`", nil
	case foreignProgram != "":
		return "start " + foreignProgram, nil
	}
	return "`outlog serve`", nil
}

// RestoreAdvice says how to restore a backup.
func (p Program) RestoreAdvice(ctx context.Context, db *store.Engine, backup string) (string, error) {
	foreignProgram, err := p.DescribeForeign(ctx, db)
	if err != nil {
		return "", err
	}

	toStop := cmp.Or(foreignProgram, "`outlog serve`")
	if p.IsRun {
		toStop = "outlog"
	}
	return "to restore it, stop " + toStop + ", and run `outlog restore " + human.ShellQuote(backup) + "`", nil
}

// IdleAdvice says what to do about a consumer that does not run, and keeps events from being
// pruned.
func (p Program) IdleAdvice(name string) string {
	if p.IsRun {
		return "start `outlog run`, or use `outlog targets remove " + human.ShellQuote(name) +
			"` if it is no longer in the configuration"
	}
	if _, builtIn := p.Consumer(name); builtIn {
		return "it belongs to " + p.Title + ", and continues when that runs"
	}
	return "`outlog targets remove " + human.ShellQuote(name) + "` if no program has it any more"
}
