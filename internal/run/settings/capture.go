package settings

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/run/capture"
)

// captureKey is the key below which the file lists captured tables.
const captureKey = "capture"

// captureTable has a row for each setting of a captured table.
var captureTable = []Row{
	{
		Key:          "columns",
		Type:         Literal,
		List:         true,
		DefaultHelp:  "required",
		CaptureField: func(s *capture.Spec) any { return &s.Columns },
		Help: "Columns to capture in addition to the key. " +
			"The word all selects every column that the table has at its first scan.",
	},
	{
		Key:          "key",
		Type:         Literal,
		List:         true,
		DefaultHelp:  "the key used so far; at first the primary key, or else the only unique index",
		CaptureField: func(s *capture.Spec) any { return &s.Key },
		Help:         "Columns that identify a row. The table needs a unique index on them.",
	},
	{
		Key:          "where",
		Type:         Literal,
		DefaultHelp:  "every row",
		CaptureField: func(s *capture.Spec) any { return &s.Where },
		Help: "SQL condition that filters the rows by their own columns. " +
			"A row that begins to match is reported as created, and a row that stops matching as deleted.",
	},
	{
		Key:          "lookup",
		Type:         Queries,
		CaptureField: func(s *capture.Spec) any { return &s.Lookup },
		Help: "Named SELECT statements that add related data to each event, under lookup. " +
			"A parameter such as :owner_id is the value of a captured column.",
	},
	{
		Key:          "deletions",
		Type:         Choice,
		Values:       []string{capture.Hold, capture.Send, capture.Ignore},
		Default:      capture.Hold,
		CaptureField: func(s *capture.Spec) any { return &s.Deletions },
		Help: "How to handle deleted rows. " +
			"With hold, a mass deletion (most of the table's rows) waits until an operator accepts it. " +
			"With send, deletions never wait. With ignore, they produce no events.",
	},
	{
		Key:          "renamed",
		Type:         Renames,
		CaptureField: func(s *capture.Spec) any { return &s.Renamed },
		Help: "Columns that a migration has renamed, as in { old: new }, or {} if it has renamed none. " +
			"It applies once. Without it, " +
			"a table that has lost and gained columns gets an update for each row that may have changed.",
	},
	{
		Key:          "as",
		Type:         Literal,
		DefaultHelp:  "the table's name",
		CaptureField: func(s *capture.Spec) any { return &s.As },
		Help:         "Aggregate type of the events, and the first part of their types, as in user.created.",
	},
	{
		Key:          "existing",
		Type:         Choice,
		Values:       []string{capture.Skip, capture.Send},
		Default:      capture.Skip,
		CaptureField: func(s *capture.Spec) any { return &s.Existing },
		Help: "Whether to backfill the rows that exist at the first scan. " +
			"With send, each of them becomes a snapshot event.",
	},
	{
		Key:          "database",
		Type:         Path,
		DefaultHelp:  "the only file",
		CaptureField: func(s *capture.Spec) any { return &s.Database },
		Help:         "File that has the table, if the top-level key database lists several.",
	},
}

// CaptureKey returns the full name of a key of a captured table.
func CaptureKey(table, key string) string {
	return strings.TrimSuffix(captureKey+"."+table+"."+key, ".")
}

func captureKeys() (keys []string) {
	for _, r := range captureTable {
		keys = append(keys, r.Key)
	}
	return keys
}

// decodeCapturedTables decodes the entries below the key capture. It returns the valid tables,
// and an error with line and column for each invalid one.
func (d *decoder) decodeCapturedTables(v *yamlValue) (specs []capture.Spec, err error) {
	if v.kind != mapping {
		return nil, errors.New("write each table as a key without a dash, as in users: { columns: [name, email] }")
	}

	var errs []error
	for _, entry := range v.pairs {
		d.raw[CaptureKey(entry.key, "")] = &rawSetting{position: entry.position, value: entry.value}
		spec, err := d.decodeCapturedTable(entry.key, entry.value)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if err := d.checkTableIsUnique(spec, specs); err != nil {
			errs = append(errs, err)
			continue
		}
		specs = append(specs, spec)
	}
	return specs, errors.Join(errs...)
}

// checkTableIsUnique returns an error if an earlier entry captures the same table, or gives its
// events the same name.
func (d *decoder) checkTableIsUnique(spec capture.Spec, earlier []capture.Spec) error {
	for _, other := range earlier {
		if strings.EqualFold(other.Table, spec.Table) {
			return d.errorf(CaptureKey(spec.Table, ""), "the table is listed twice; SQLite ignores the case of names")
		}
		if other.Name() == spec.Name() {
			return d.errorf(CaptureKey(spec.Table, "as"),
				"the events of table %s are named %s too; choose another name", other.Table, spec.Name())
		}
	}
	return nil
}

// decodeCapturedTable decodes and validates the settings below capture.NAME.
func (d *decoder) decodeCapturedTable(name string, v *yamlValue) (capture.Spec, error) {
	spec := capture.Spec{Table: name}
	var errs []error
	for _, entry := range v.pairs {
		key := CaptureKey(name, entry.key)
		isBlank := entry.value.kind == scalar && (entry.value.isEmpty() || strings.TrimSpace(entry.value.text) == "")
		switch {
		case !slices.Contains(captureKeys(), entry.key):
			errs = append(errs, d.unknownKeyError(key, entry, captureKeys()))
		case entry.key == "where" && isBlank:
			errs = append(errs, d.errorf(CaptureKey(name, ""),
				"where is empty; write a condition, or remove it to capture every row"))
		case !entry.value.isEmpty():
			d.raw[key] = &rawSetting{position: entry.position, value: entry.value}
		}
	}

	// The loop above has stored the user's values in d.raw. Decode each, or its default, into spec.
	for i := range captureTable {
		row := &captureTable[i]
		errs = append(errs, d.decode(row, CaptureKey(name, row.Key), row.CaptureField(&spec)))
	}
	if err := errors.Join(errs...); err != nil {
		return spec, err
	}

	if len(spec.Columns) == 0 {
		return spec, d.errorf(CaptureKey(name, ""),
			"no columns are listed; write { columns: [first, second] }, or { columns: all }")
	}

	// `columns: all` selects every column, but `columns: [all]` selects a column named all.
	spec.All = v.get("columns").kind == scalar && strings.EqualFold(spec.Columns[0], "all")
	if spec.All {
		spec.Columns = nil
	}

	if err := spec.CheckName(); err != nil {
		return spec, d.errorf(CaptureKey(name, ""), "%v", err)
	}
	return spec, nil
}

// decodeQuery decodes one entry of the key lookup.
func decodeQuery(_ string, v *yamlValue) (string, error) {
	if v.kind != scalar || v.isEmpty() {
		return "", errors.New("expected a SELECT statement in quotes")
	}
	return v.text, nil
}

// newRenameDecoder returns a decoder for the entries of the key renamed. The decoder refuses
// two columns that have the same new name.
func newRenameDecoder() func(oldName string, v *yamlValue) (string, error) {
	oldNameOf := map[string]string{}
	return func(oldName string, v *yamlValue) (string, error) {
		name := strings.ToLower(v.text)
		switch {
		case v.kind != scalar:
			return "", errors.New("expected the column's new name, or null if it was dropped")
		case v.isEmpty():
			return "", nil
		case oldNameOf[name] != "":
			return "", fmt.Errorf("%s is the new name of %s too; keep only one of the entries", v.text, oldNameOf[name])
		}

		oldNameOf[name] = oldName
		return v.text, nil
	}
}
