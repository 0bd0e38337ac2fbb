// Package program detects which program a log belongs to: `outlog run`, a built-in application, or
// a user's own Go program. Commands adapt their wording, checks and advice to the result.
package program

import (
	"context"

	"outlog/consumer"
	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/internal/service"
	"outlog/internal/source/intake"
	"outlog/store"
)

// Program is the program that works on a log.
type Program struct {
	Words Words
	// HasTargets says that the log's consumers are the targets of a configuration, which can be
	// reloaded.
	HasTargets bool
	// Title and Migrations are set only for a built-in application.
	Title      string
	Migrations []store.Migrations
	Checks     []store.Check // Consistency checks for the program's own tables.

	plugin *service.Plugin // nil unless the program is a built-in application
}

// Run returns the program `outlog run`.
func Run() Program {
	return Program{Words: targetWords, HasTargets: true, Checks: []store.Check{intake.Check}}
}

// Embedding returns the description of an unknown Go program that embeds outlog.
func Embedding() Program { return Program{Words: consumerWords} }

// Detect finds the program that a log belongs to, by looking for each program's table of
// migrations. It reads only the schema, so it also works if tables are damaged.
func Detect(ctx context.Context, db *store.DB, plugins []*service.Plugin) (Program, error) {
	p := Embedding()
	reader := private.Reader(db)
	isRun, err := parked.HasTable(ctx, reader, intake.Migrations.Table)
	if err != nil {
		return Program{}, err
	}
	if isRun {
		p = Run()
	}

	for _, app := range plugins {
		ownsLog, err := parked.HasTable(ctx, reader, app.Migrations.Table)
		if err != nil {
			return Program{}, err
		}
		if ownsLog {
			p.plugin = app
			p.Title = app.Title
			p.Migrations = []store.Migrations{app.Migrations}
			p.Checks = app.Checks()
			break
		}
	}
	return p, nil
}

// Consumer returns the program's consumer of that name, if its code is built in.
func (p Program) Consumer(name string) (opts consumer.Options, builtIn bool) {
	return p.plugin.Consumer(name)
}
