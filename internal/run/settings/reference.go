package settings

import (
	"cmp"
	"fmt"
	"strings"
)

// Reference returns docs/reference/settings.md.
func Reference() string {
	var b strings.Builder
	b.WriteString("# Settings reference\n\n" +
		"<!-- Generated from internal/run/settings by `go test ./internal/run/settings -update`. " +
		"Do not edit. -->\n\n" +
		"A flag overrides a variable, which overrides outlog.yaml. " +
		"[Configuration](configuration.md) explains how values are written.\n\n" +
		"## outlog run\n\nA key with a dot is nested: `nats.url` is written `nats: { url: ... }`. " +
		"Changing any of these but `schedules` requires a restart.\n\n" +
		"| key | flag | variable | default | meaning |\n|---|---|---|---|---|\n")
	for _, row := range Rows(Run) {
		writeRow(&b, row, inlineCode(row.Key), row.flagCell(), inlineCode(row.Variable(Run)))
	}

	b.WriteString("\n## Captured tables\n\nThese keys go below `capture.TABLE`; see [Capture](capture.md). " +
		"Changing them requires a restart.\n\n| key | default | meaning |\n|---|---|---|\n")
	for i := range captureTable {
		writeRow(&b, &captureTable[i], inlineCode(captureTable[i].Key))
	}

	b.WriteString("\n## Schedules\n\nThese keys go below `schedules.NAME`, as do all keys of a [target](#targets) but `types`; see [Recurring jobs](schedules.md).\n\n" +
		"| key | default | meaning |\n|---|---|---|\n")
	for i := range scheduleTable {
		writeRow(&b, &scheduleTable[i], inlineCode(scheduleTable[i].Key))
	}

	b.WriteString("\n## Targets\n\nThese keys go below `deliver.NAME`. A reload applies changes to them.\n\n" +
		"| key | kind of target | default | meaning |\n|---|---|---|---|\n")
	for i := range targetTable {
		row := &targetTable[i]
		kinds := cmp.Or(strings.Join(row.Kinds, ", "), "all")
		if row.NewTarget != nil {
			kinds = "selects the kind"
		}
		writeRow(&b, row, inlineCode(row.Key), kinds)
	}

	b.WriteString("\n## Notify and heartbeat\n\n" +
		"In the file, each may be a mapping with these keys of a [target](#targets); " +
		"see [Notifications](health.md#connection-settings). " +
		"Changing them requires a restart.\n\n| below | keys |\n|---|---|\n")
	for _, row := range Rows(Run) {
		if row.Type == Destination {
			fmt.Fprintf(&b, "| %s | %s |\n", inlineCode(row.Key), inlineCode(strings.Join(row.TargetKeys, "`, `")))
		}
	}

	writeServeSection(&b)
	return b.String()
}

// writeServeSection explains the flags of `outlog serve`, and only lists those that the section of `outlog run` explains.
func writeServeSection(b *strings.Builder) {
	b.WriteString("\n## outlog serve\n\nThe example order service reads no file.\n\n" +
		"| flag | variable | default | meaning |\n|---|---|---|---|\n")
	var shared strings.Builder
	for _, row := range Rows(Serve) {
		switch {
		case row.Flag == "":
		case row.Only == "":
			fmt.Fprintf(&shared, "| %s | %s |\n", row.flagCell(), inlineCode(row.Variable(Serve)))
		default:
			writeRow(b, row, row.flagCell(), inlineCode(row.Variable(Serve)))
		}
	}

	b.WriteString("\nIts other flags are those of [`outlog run`](#outlog-run), with these variables:\n\n" +
		"| flag | variable |\n|---|---|\n" + shared.String())
}

func (r *Row) flagCell() string {
	if r.Flag == "" {
		return ""
	}
	return inlineCode("--" + r.Flag)
}

// writeRow writes cells, followed by the row's default and meaning.
func writeRow(b *strings.Builder, row *Row, cells ...string) {
	meaning := row.Help
	if allowed := row.Range(); allowed != "" {
		meaning += " Allowed: " + allowed + "."
	}
	if row.Type == Secret {
		meaning += " This is a [secret](configuration.md#secrets-and-variables)."
	}
	meaning = strings.ReplaceAll(meaning, "*", `\*`)

	cells = append(cells, cmp.Or(inlineCode(row.Default), row.DefaultHelp), meaning)
	fmt.Fprintf(b, "| %s |\n", strings.Join(cells, " | "))
}

func inlineCode(text string) string {
	if text == "" {
		return ""
	}
	return "`" + text + "`"
}
