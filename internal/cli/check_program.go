package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"reflect"
	"strings"
	"syscall"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/host"
)

// RefusedStart is the error of a rehearsal whose start would fail.
type RefusedStart struct{ Err error }

func (e RefusedStart) Error() string { return e.Err.Error() }

// programCheckField replaces the command check in a program that can rehearse its start.
var programCheckField = reflect.StructField{
	Name: "Check",
	Type: reflect.TypeFor[programCheckCmd](),
	Tag:  `cmd:"" group:"Set up:" help:"Rehearse this binary's start on a private copy of the database."`,
}

// programCheckCmd shows what the start of a command.Program would do.
type programCheckCmd struct {
	JSONFlag
	DataDir
}

// Help is the long text of --help.
func (*programCheckCmd) Help() string {
	return "Run it with the new binary, next to the running one. It copies the database to TMPDIR, migrates the copy, and calls Setup. " +
		"It prints what the release does to events, and which waiting, dead or delayed events its routes cannot read. " +
		"The exit status is 1 if the start would be refused, or an event that is not dead would be unreadable.\n\n" +
		"outlog runs no handler, task, schedule, alarm or listener, and changes none of its files. " +
		"But the program's main and Setup really run, with the connections that they open and the calls that they make.\n\n" +
		"For example:\n\n" + indent("outlog check")
}

// rehearsalDocument is the output of programCheckCmd.
type rehearsalDocument struct {
	OK      bool   `json:"ok"`
	Refusal string `json:"refusal,omitempty"`

	IsFirstStart bool `json:"first_start,omitempty"`
	host.Rehearsal

	database string
}

// Run rehearses the start, and fails unless that is safe.
func (c *programCheckCmd) Run(ctx context.Context, out Output) (err error) {
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP) // A closed terminal must not leave the copy behind.
	defer stop()

	document := rehearsalDocument{database: c.Log().Database()}
	document.IsFirstStart = !platform.Exists(document.database)
	document.Rehearsal, err = carrierOf(ctx).Rehearse(ctx, document.database)
	if refusal, isRefused := errors.AsType[RefusedStart](err); isRefused {
		document.Refusal = refusal.Error()
	} else if err != nil {
		return err
	}

	document.OK = document.Refusal == "" && !document.BreaksEvents()
	if err := c.Show(out.Out, document, document.print); err != nil {
		return err
	}
	if !document.OK {
		return ErrReported
	}
	return nil
}

func (d rehearsalDocument) print(w io.Writer) error {
	var paragraphs []string
	switch {
	case d.Refusal != "":
		paragraphs = []string{"This release would not start: " + human.Printable(d.Refusal)}
	case !d.OK:
		paragraphs = []string{"This release would start, but cannot read some events."}
	case d.IsFirstStart:
		paragraphs = []string{"There is no database at " + human.Printable(d.database) + ", so this release would begin with an empty one."}
	case len(d.Plan) == 0:
		paragraphs = []string{"This release can start, and concerns no earlier events."}
	default:
		paragraphs = []string{"This release can start."}
	}

	if d.MigratesLog && d.Refusal == "" {
		paragraphs = append(paragraphs, "Its start migrates the log, and the previous release then no longer starts. "+
			"To go back, you must restore the copy from before the migration, which loses all changes since then, also in your own tables.")
	}
	paragraphs = append(paragraphs, d.Plan...)
	for _, unreadable := range d.Unreadable {
		reason := unreadable.Reason()
		paragraphs = append(paragraphs, reason.Detail+"; "+reason.Advice)
	}
	paragraphs = append(paragraphs, d.Warnings...)
	_, err := fmt.Fprintln(w, strings.Join(paragraphs, "\n\n"))
	return err
}
