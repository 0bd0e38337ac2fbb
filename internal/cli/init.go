package cli

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/appfile"
	"outlog/internal/intake"
)

// initCmd prints how an application makes its outbox table.
type initCmd struct {
	DB  string `arg:"" optional:"" name:"db" predictor:"file" help:"SQLite file of the application, to see whether it needs one."`
	For string `default:"sql" enum:"sql,django,rails,alembic,drizzle,prisma,laravel,ef" placeholder:"TOOL" help:"The application's migration tool: sql, django, rails, alembic, drizzle, prisma, laravel or ef (${default})."`
}

// Run only prints: the application creates the table, with its own tool.
func (c *initCmd) Run(ctx context.Context, out output) error {
	if c.DB != "" {
		ready, err := hasOutbox(ctx, c.DB)
		if err != nil {
			return err
		}
		if ready {
			fmt.Fprintf(out.Err, "%s has an outbox table already; `outlog run --db %s` reads it\n", c.DB, shellWord(c.DB))
			return nil
		}
	}
	text, err := appfile.Definition(c.For)
	if err == nil {
		_, err = fmt.Fprint(out.Out, text)
	}
	return err
}

// hasOutbox reports whether a file has a readable outbox table. A file that another
// process has claimed counts as having one.
func hasOutbox(ctx context.Context, path string) (bool, error) {
	file, err := appfile.New(appfile.Options{Path: path})
	if err != nil {
		return false, err
	}
	_, err = file.Read(ctx, intake.Place{})
	err = errors.Join(err, file.Close())
	switch {
	case errors.Is(err, intake.ErrAbsent):
		return false, nil
	case errors.Is(err, appfile.ErrOwned):
		return true, nil
	}
	return err == nil, err
}
