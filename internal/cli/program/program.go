// Package program detects which program a log belongs to: `outlog run`, a built-in application, or
// a user's own Go program. Commands adapt their wording, checks and advice to the result.
package program

import (
	"context"

	"outlog/consumer"
	"outlog/internal/base/laststart"
	"outlog/internal/service"
	"outlog/store"
)

// Program is the program that works on a log.
type Program struct {
	Words Words
	// IsRun is true for `outlog run`; see store.Engine.IsRunLog.
	IsRun bool

	// Title and Migrations are set only if the built-in example has marked the log as its own.
	Title      string
	Migrations []store.Migrations

	// BusinessChecks are the example's checks. An unmarked log gets them too if it has exactly the example's
	// tables, but there they only inform, because it may belong to a changed copy of the example.
	BusinessChecks []store.Check

	plugin    *service.Plugin // nil unless the log is marked
	lookalike *service.Plugin // nil unless the log has that plug-in's tables, and no mark
	isCarried bool            // A user's program runs the command, so there is no example.
}

// IsExample reports whether the built-in example has marked the log as its own.
func (p Program) IsExample() bool { return p.plugin != nil }

// HasExampleTables reports whether the example can run on the log, which an earlier version did not mark.
func (p Program) HasExampleTables() bool { return p.plugin != nil || p.lookalike != nil }

// IsUsersProgram reports whether a user's own Go program is known to run the log. If the last start has left no
// record, an unused log and one with the example's tables are not counted.
func (p Program) IsUsersProgram(ctx context.Context, db *store.Engine) bool {
	if p.IsRun || p.IsExample() {
		return false
	}
	if record, found, _ := laststart.Read(db.Path()); found {
		return record.Kind == laststart.GoProgram
	}

	description, _ := p.DescribeForeign(ctx, db) // It is empty after an error.
	return description != "" && !p.HasExampleTables()
}

// Run returns the program `outlog run`.
func Run() Program {
	return Program{Words: targetWords, IsRun: true}
}

// Embedding returns the description of an unknown Go program that embeds outlog.
func Embedding() Program { return Program{Words: consumerWords} }

// Detect finds the program that a log belongs to. It reads only the log's schema, so it
// also works if tables are damaged. example is nil in a user's program.
func Detect(ctx context.Context, db *store.Engine, example *service.Plugin) (Program, error) {
	p := Embedding()
	reader := db.Reader()
	if db.IsRunLog() {
		p = Run()
	}
	if example == nil {
		p.isCarried = true
		return p, nil
	}

	if record, _, _ := laststart.Read(db.Path()); record.Kind == laststart.Example && record.HasRun {
		p.plugin = example
		p.Title = example.Title
		p.Migrations = []store.Migrations{example.Migrations}
		p.BusinessChecks = example.Checks()
		return p, nil
	}

	hasAll, hasExactly, err := compareTables(ctx, reader, example.Migrations)
	if err != nil {
		return Program{}, err
	}
	if hasAll {
		p.lookalike = example
	}
	if hasExactly {
		p.BusinessChecks = example.Checks()
	}
	return p, nil
}

// Consumer returns the program's consumer of that name, if its code is built in.
func (p Program) Consumer(name string) (opts consumer.Options, builtIn bool) {
	return p.plugin.Consumer(name)
}
