package standalone

import (
	"cmp"
	"fmt"
	"go/doc/comment"
	"io"
	"strings"

	"outlog/internal/base/suggest"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	"outlog/internal/run/settings"
)

// helpSettingsCmd is `outlog help settings`.
type helpSettingsCmd struct {
	Key string `arg:"" optional:"" help:"A key such as retention or deliver.crm.rate, a section such as nats, a flag's name, or a variable."`
}

// Run lists all keys, or describes those that the argument names.
func (c *helpSettingsCmd) Run(out cli.Output) error {
	entries := settings.HelpEntries()
	if c.Key == "" {
		return listSettings(out.Out, entries)
	}

	found := settings.FindHelp(entries, c.Key)
	if len(found) == 0 {
		return unknownSettingError(c.Key, entries)
	}
	var paragraphs []string
	for _, entry := range found {
		paragraphs = append(paragraphs, describeSetting(entry))
	}
	_, err := io.WriteString(out.Out, strings.Join(paragraphs, "\n"))
	return err
}

// listSettings prints each key with the first sentence of its meaning.
func listSettings(w io.Writer, entries []settings.HelpEntry) error {
	t := terminal.NewList(w)
	fmt.Fprintln(t, "KEY\tMEANING")
	for _, entry := range entries {
		summary, _, _ := strings.Cut(entry.Meaning, ". ")
		fmt.Fprintf(t, "%s\t%s.\n", entry.Key, strings.TrimSuffix(summary, "."))
	}
	if err := t.Flush(); err != nil {
		return err
	}

	_, err := fmt.Fprintln(w, "\n\"outlog help settings KEY\" describes one key, or all keys of a section.")
	return err
}

func describeSetting(entry settings.HelpEntry) string {
	var text strings.Builder
	text.WriteString(entry.Key + "\n")

	const indent = "    "
	printer := comment.Printer{TextPrefix: indent, TextWidth: 76}
	text.Write(printer.Text(&comment.Doc{Content: []comment.Block{
		&comment.Paragraph{Text: []comment.Text{comment.Plain(entry.Meaning)}},
	}}))

	addLine := func(label, value string) {
		if value != "" {
			text.WriteString(indent + label + ": " + value + "\n")
		}
	}
	addLine("Only for", strings.Join(entry.Kinds, ", "))
	addLine("Flag", entry.Flag)
	addLine("Variable", entry.Variable)
	addLine("A change requires", entry.AppliedBy)
	return text.String()
}

func unknownSettingError(key string, entries []settings.HelpEntry) error {
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name)
	}
	advice := cmp.Or(suggest.Advice(key, names, nil), "`outlog help settings` lists the keys")
	return fmt.Errorf("there is no setting %s; %s", key, advice)
}
