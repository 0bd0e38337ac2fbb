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
		"<!-- Generated from internal/service/settings by `go test ./internal/service/settings -update`. Do not edit. -->\n\n" +
		"A flag overrides a variable, which overrides outlog.yaml. [Configuration](configuration.md) explains how values are written.\n\n" +
		"## outlog run\n\nA key with a dot is nested: `nats.url` is written `nats: { url: ... }`. Changing any of these requires a restart.\n\n" +
		"| key | flag | variable | default | meaning |\n|---|---|---|---|---|\n")
	for _, r := range Rows(Run) {
		writeRow(&b, r, code(r.Key), r.flagCell(), code(r.Variable(Run)))
	}

	b.WriteString("\n## Captured tables\n\nThese keys go below `capture.TABLE`; see [Capture](capture.md). Changing them requires a restart.\n\n| key | default | meaning |\n|---|---|---|\n")
	for i := range captureTable {
		writeRow(&b, &captureTable[i], code(captureTable[i].Key))
	}

	b.WriteString("\n## Targets\n\nThese keys go below `deliver.NAME`. A reload applies changes to them.\n\n| key | kind of target | default | meaning |\n|---|---|---|---|\n")
	for i := range targetTable {
		r := &targetTable[i]
		kinds := cmp.Or(strings.Join(r.Kinds, ", "), "all")
		if r.New != nil {
			kinds = "selects the kind"
		}
		writeRow(&b, r, code(r.Key), kinds)
	}

	b.WriteString("\n## Notify and heartbeat\n\nIn the file, each may be a mapping with these keys of a [target](#targets); see [Notifications](notifications.md#connection-settings). " +
		"Changing them requires a restart.\n\n| below | keys |\n|---|---|\n")
	for _, r := range Rows(Run) {
		if r.Type == Destination {
			fmt.Fprintf(&b, "| %s | %s |\n", code(r.Key), code(strings.Join(r.TargetKeys, "`, `")))
		}
	}

	b.WriteString("\n## outlog serve\n\nThe example order service reads no file.\n\n| flag | variable | default | meaning |\n|---|---|---|---|\n")
	for _, r := range Rows(Serve) {
		if r.Flag != "" {
			writeRow(&b, r, r.flagCell(), code(r.Variable(Serve)))
		}
	}
	return b.String()
}

func (r *Row) flagCell() string {
	if r.Flag == "" {
		return ""
	}
	return code("--" + r.Flag)
}

// writeRow writes cells, followed by the row's default and meaning.
func writeRow(b *strings.Builder, r *Row, cells ...string) {
	meaning := r.Help
	if allowed := r.Range(); allowed != "" {
		meaning += " Allowed: " + allowed + "."
	}
	if r.Type == Secret {
		meaning += " This is a [secret](configuration.md#secrets-and-variables)."
	}
	meaning = strings.ReplaceAll(meaning, "*", `\*`)

	cells = append(cells, cmp.Or(code(r.Default), r.Otherwise), meaning)
	fmt.Fprintf(b, "| %s |\n", strings.Join(cells, " | "))
}

func code(text string) string {
	if text == "" {
		return ""
	}
	return "`" + text + "`"
}
