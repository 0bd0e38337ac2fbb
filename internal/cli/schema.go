package cli

import (
	"cmp"
	"fmt"
	"io"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli/schemadiff"
	"outlog/internal/cli/terminal"
)

type schemaCmd struct {
	Check schemaCheckCmd `cmd:"" help:"List the changes between two versions of a JSON Schema. The exit status is 1 if one is breaking, and 2 if a file is not a schema."`
}

type schemaCheckCmd struct {
	JSONFlag
	Old string `arg:"" help:"File with the JSON Schema of the old version."`
	New string `arg:"" help:"File with the JSON Schema of the new version."`

	old, new schemadiff.Schema
}

// AfterApply reads both files. kong calls it while parsing, so an invalid schema is a usage
// error.
func (c *schemaCheckCmd) AfterApply() (err error) {
	if c.old, err = readSchema(c.Old); err != nil {
		return err
	}
	c.new, err = readSchema(c.New)
	return err
}

func readSchema(path string) (schemadiff.Schema, error) {
	text, err := platform.ReadText(path)
	if err != nil {
		return schemadiff.Schema{}, err
	}

	s, err := schemadiff.Parse(text)
	if err != nil {
		return s, fmt.Errorf("%s is not a JSON Schema: %w", path, err)
	}
	return s, nil
}

// schemaReport is the document of schema check.
type schemaReport struct {
	Compatible bool                `json:"compatible"`
	Breaking   int                 `json:"breaking"`
	Changes    []schemadiff.Change `json:"changes"`
}

// Run prints the differences and fails when one is breaking.
func (c *schemaCheckCmd) Run(out Output) error {
	r := schemaReport{Changes: []schemadiff.Change{}}
	for _, change := range schemadiff.Compare(c.old, c.new) {
		r.Changes = append(r.Changes, change)
		if change.Breaking {
			r.Breaking++
		}
	}
	r.Compatible = r.Breaking == 0

	err := c.Show(out.Out, r, r.print)
	if err != nil {
		return err
	}
	if !r.Compatible {
		return ErrReported
	}
	return nil
}

func (r schemaReport) print(w io.Writer) error {
	t := terminal.NewTable(w)
	verdict := "compatible: the new schema accepts every payload that the old one accepts"
	for _, c := range r.Changes {
		kind := "ok"
		if c.Breaking {
			kind = "BREAKING"
		} else if c.Warning {
			kind = "WARNING"
			c.Text += "; the old schema allowed any value in it"
			verdict = "compatible, unless old events already have a field marked WARNING with a value that the new " +
				"schema refuses"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\n", kind, human.Printable(cmp.Or(c.Path, "/")), human.Printable(c.Text))
	}
	if err := t.Flush(); err != nil {
		return err
	}

	if !r.Compatible {
		verdict = fmt.Sprintf("breaking changes: %d; give the new version an upcaster", r.Breaking)
	}
	_, err := fmt.Fprintln(w, verdict)
	return err
}
