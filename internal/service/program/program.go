// Package program decides which program a log belongs to: `outlog run`, an application that is built
// in, or a user's own. Commands take their words, checks and advice from the result.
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
	// HasTargets says that the log's consumers are the targets of a configuration, which can be reloaded.
	HasTargets bool
	// Title and Migrations are those of a built-in application, and otherwise empty.
	Title      string
	Migrations []store.Migrations
	Checks     []store.Check // of its own tables

	builtIn *service.Plugin // or nil
}

// Run returns the program `outlog run`.
func Run() Program {
	return Program{Words: targetWords, HasTargets: true, Checks: []store.Check{intake.Check}}
}

// Embedding returns a Go program of which nothing more is known.
func Embedding() Program { return Program{Words: consumerWords} }

// Of returns the program of a log. It reads only the schema, so it also works if tables are damaged.
func Of(ctx context.Context, db *store.DB, builtIn []*service.Plugin) (Program, error) {
	p := Embedding()
	isRun, err := parked.HasTable(ctx, private.Reader(db), intake.Migrations.Table)
	if err != nil {
		return Program{}, err
	}
	if isRun {
		p = Run()
	}
	for _, app := range builtIn {
		owns, err := parked.HasTable(ctx, private.Reader(db), app.Migrations.Table)
		if err != nil {
			return Program{}, err
		}
		if owns {
			p.builtIn = app
			p.Title = app.Title
			p.Migrations = []store.Migrations{app.Migrations}
			p.Checks = app.Checks()
			break
		}
	}
	return p, nil
}

// Consumer returns the program's consumer of that name, if its code is built in.
func (p Program) Consumer(name string) (o consumer.Options, builtIn bool) {
	return p.builtIn.Consumer(name)
}
