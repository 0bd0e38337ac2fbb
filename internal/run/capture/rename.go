package capture

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"outlog/internal/admin/capturestate"
)

// This file handles added, dropped and renamed columns. Each row of the copy refers to the layout
// (the list of columns) with which it was stored. The code here maps older layouts to the table's
// current columns, so that a scan compares the right values.

// columnIndex returns the index of name in columns, or -1. It ignores case as SQLite does.
func columnIndex(columns []string, name string) int {
	return slices.IndexFunc(columns, func(column string) bool { return capturestate.SameName(column, name) })
}

func containsColumn(columns []string, name string) bool { return columnIndex(columns, name) >= 0 }

func containsAllColumns(columns, names []string) bool {
	for _, name := range names {
		if !containsColumn(columns, name) {
			return false
		}
	}
	return true
}

// hasColumn reports whether the table has a column, captured or not.
func (s *tableSchema) hasColumn(name string) bool {
	return containsColumn(s.Columns, name) || containsColumn(s.uncapturedColumns, name)
}

// matchesLayout reports whether a layout has the table's current columns, and no recorded renames.
func (s *tableSchema) matchesLayout(layout capturestate.Layout) bool {
	return layout.RenamedTo == nil && layout.Equal(s.Layout)
}

// columnMapping maps the table's current columns to the columns of one stored layout.
type columnMapping struct {
	// candidates[i] lists the columns of the layout that may hold the old value of column i.
	candidates [][]int

	// lost lists the layout's columns that the table no longer has, and gained the table's new
	// columns. Any gained column may be a lost column under a new name.
	lost, gained []string
}

// addedToKey is the candidate of a column that has become part of the key. Such a column always
// counts as changed. Otherwise a row whose id stays the same would never report its new key.
const addedToKey = -1

// mapColumns decides how to compare a row of the table with its copy from before a migration.
// layout lists the columns of that copy. For each current column, the result has its candidates:
// the old columns that may hold its previous value.
//
//   - Usually, the candidate is the column of the same name.
//   - If columns were only added or only removed, there is no candidate, and so no event.
//   - If some were lost and others gained, any may have been renamed. So all lost columns are
//     candidates for each gained column.
func (s *tableSchema) mapColumns(layout capturestate.Layout) columnMapping {
	mapping := columnMapping{candidates: make([][]int, len(s.Columns))}
	layoutNames := layout.CurrentNames()

	// Match the old columns by name, and collect those that the table has lost.
	var lostIndexes []int
	for oldIndex, name := range layoutNames {
		newIndex := columnIndex(s.Columns, name)
		isKey := oldIndex < layout.KeyCount
		isDeclaredDropped := name == ""
		switch {
		case newIndex >= 0 && s.hasColumn(name):
			mapping.candidates[newIndex] = append(mapping.candidates[newIndex], oldIndex)
		case !s.hasColumn(name) && !isDeclaredDropped && !isKey:
			lostIndexes = append(lostIndexes, oldIndex)
			mapping.lost = append(mapping.lost, name)
		}
	}

	// Then complete the candidates of each captured column. s.Columns also lists those that the
	// table has dropped.
	for newIndex, name := range s.Columns {
		if !s.hasColumn(name) {
			continue // The copy keeps a dropped column's values, so they never change.
		}

		candidates := mapping.candidates[newIndex]
		isNewInKey := newIndex < s.KeyCount && !containsColumn(layoutNames[:layout.KeyCount], name)
		if isNewInKey {
			candidates = []int{addedToKey} // It always counts as changed, so that events report the new key.
		} else if candidates == nil {
			candidates = slices.Clone(lostIndexes)
			mapping.gained = append(mapping.gained, name)
		}

		// If columns have swapped names, the row's last event had another column's value under
		// this name. Compare with that value too, so that the last event matches the table.
		if oldIndex := columnIndex(layout.Columns, name); oldIndex >= 0 && !slices.Contains(candidates, oldIndex) {
			candidates = append(candidates, oldIndex)
		}
		mapping.candidates[newIndex] = candidates
	}
	return mapping
}

// changedColumns returns the columns whose value differs between two states of a row. After a
// migration, several old columns may be candidates for a column's previous value. The column has
// changed if any candidate differs or is unknown, or if the column has joined the key.
func (m columnMapping) changedColumns(before, after rowImage) (names []string) {
	for newIndex, name := range after.Columns {
		newValue := encodeJSON(after.values[newIndex])
		differs := func(oldIndex int) bool {
			if oldIndex == addedToKey {
				return true
			}
			_, isUnknown := before.values[oldIndex].(unknownValue)
			return isUnknown || !bytes.Equal(encodeJSON(before.values[oldIndex]), newValue)
		}

		if slices.ContainsFunc(m.candidates[newIndex], differs) {
			names = append(names, name)
		}
	}
	return names
}

// layoutPlan holds all layouts of a copy, prepared for a scan.
type layoutPlan struct {
	layouts        []capturestate.Layout // The oldest comes first.
	current        int64                 // The index of the table's current layout.
	mappings       []columnMapping       // There is one for each layout.
	ignoredRenames []string              // The entries of Spec.Renamed that name an unknown column.
}

// planLayouts prepares a scan for rows that were copied before migrations. A layout is a list of
// columns that the table once had. oldLayouts has the copy's layouts, oldest first.
//
// planLayouts applies the setting `renamed` to these layouts, and appends the current layout if it
// is new. It then maps the table's columns to the columns of each layout.
func (s *tableSchema) planLayouts(oldLayouts []capturestate.Layout, renamed map[string]string) layoutPlan {
	plan := layoutPlan{layouts: slices.Clone(oldLayouts)}

	// Each entry of `renamed` applies only once, so that it cannot affect a later migration. The
	// first layout keeps the list of applied entries for the whole table.
	applied := renamed // A first scan has nothing to rename, so all entries count as applied.
	if len(oldLayouts) > 0 {
		applied = plan.applyRenames(s, renamed, oldLayouts[0].AppliedRenames)
	}

	// Renamed key columns are detected even without the setting.
	for i := range plan.layouts {
		s.renameColumns(&plan.layouts[i], s.keyRenames, nil)
	}

	if len(oldLayouts) == 0 || !s.matchesLayout(plan.layouts[len(oldLayouts)-1]) {
		plan.layouts = append(plan.layouts, s.Layout)
	}
	plan.current = int64(len(plan.layouts) - 1)
	plan.layouts[0].AppliedRenames = applied

	for _, layout := range plan.layouts {
		plan.mappings = append(plan.mappings, s.mapColumns(layout))
	}
	return plan
}

// applyRenames applies the setting `renamed` to the copy's stored lists of columns. The setting
// maps an old name to a new name, or to "" for a dropped column. Entries in alreadyApplied are
// skipped, and entries with an unknown column go to p.ignoredRenames. It returns the entries that
// count as applied from now on.
func (p *layoutPlan) applyRenames(schema *tableSchema, renamed, alreadyApplied map[string]string) map[string]string {
	newRenames := map[string]string{}
	applied := maps.Clone(renamed)
	for _, oldName := range slices.Sorted(maps.Keys(renamed)) {
		newName := renamed[oldName]
		if appliedName, ok := findRename(alreadyApplied, oldName); ok && capturestate.SameName(appliedName, newName) {
			continue
		}

		isNewNameValid := newName == "" || schema.hasColumn(newName)
		if p.hasStoredColumn(oldName) && isNewNameValid {
			newRenames[oldName] = newName
		} else {
			p.ignoredRenames = append(p.ignoredRenames, oldName+": "+cmp.Or(newName, "null"))
			delete(applied, oldName)
		}
	}

	// `renamed: {}` declares that all lost columns were dropped. It also applies only once.
	isNewlyEmpty := isExplicitlyEmpty(renamed) && !isExplicitlyEmpty(alreadyApplied)
	if isNewlyEmpty || len(newRenames) > 0 {
		dropped := p.implicitlyDropped(schema, renamed, newRenames)
		for i := range p.layouts {
			schema.renameColumns(&p.layouts[i], newRenames, dropped)
		}
	}

	allIgnored := len(applied) == 0 && len(renamed) > 0
	if allIgnored {
		return nil // An empty map would mean that `renamed: {}` was applied.
	}
	return applied
}

// hasStoredColumn reports whether any layout has a column. A key column also matches by its
// original name, because its rename may have been detected and recorded already.
func (p *layoutPlan) hasStoredColumn(name string) bool {
	return slices.ContainsFunc(p.layouts, func(layout capturestate.Layout) bool {
		return containsColumn(layout.CurrentNames(), name) || containsColumn(layout.Columns[:layout.KeyCount], name)
	})
}

// implicitlyDropped returns the columns that the latest migration has removed, and that the setting
// `renamed` does not mention. Once an operator lists a migration's renames, its other missing
// columns count as dropped. newRenames has the setting's entries that are being applied now.
func (p *layoutPlan) implicitlyDropped(schema *tableSchema, renamed, newRenames map[string]string) []string {
	if p.ignoredRenames != nil {
		return nil // An invalid entry may have been meant for one of those columns.
	}

	// Use only the last list of columns from before this migration. The older lists may lack earlier
	// migrations too, which the setting does not describe.
	for _, layout := range slices.Backward(p.layouts) {
		if schema.isAfterRenames(layout, newRenames) {
			continue
		}
		return slices.DeleteFunc(slices.Clone(layout.CurrentNames()), func(name string) bool {
			_, isMentioned := findRename(renamed, name)
			return isMentioned || schema.hasColumn(name)
		})
	}
	return nil
}

// isAfterRenames reports whether a stored list of columns already has the new names, so that the
// renames must not be applied to it. Such a list equals the table's current columns.
func (s *tableSchema) isAfterRenames(layout capturestate.Layout, renames map[string]string) bool {
	if !s.matchesLayout(layout) {
		return false
	}
	if len(renames) == 0 {
		return true
	}

	// After a swap such as {a: b, b: a}, the old list equals the current columns too. So a list that
	// still has all old names counts as old.
	oldNames := slices.Collect(maps.Keys(renames))
	return !containsAllColumns(layout.Columns, oldNames)
}

// renameColumns records in layout.RenamedTo what the columns of an old layout (a stored list of
// columns) are called now, with "" for a dropped column. It does not touch a layout that was stored
// after these renames, or that they do not affect.
func (s *tableSchema) renameColumns(layout *capturestate.Layout, renames map[string]string, dropped []string) {
	names := slices.Clone(layout.CurrentNames())
	for i, oldName := range names {
		isKey := i < layout.KeyCount
		if newName, ok := findRename(renames, oldName); ok {
			names[i] = newName
		} else if !isKey && containsColumn(dropped, oldName) {
			names[i] = ""
		}
	}

	if !s.isAfterRenames(*layout, renames) && !slices.Equal(names, layout.CurrentNames()) {
		layout.RenamedTo = names
	}
}

// followRenames returns the columns that `columns: all` captures after a migration. The map renames
// has the new name for each old name, or "" for a dropped column.
func followRenames(capturedSoFar, tableColumns []string, renames map[string]string) (names []string) {
	if containsAllColumns(tableColumns, capturedSoFar) {
		return capturedSoFar
	}

	for _, oldName := range capturedSoFar {
		newName, hasEntry := findRename(renames, oldName)
		hasValidEntry := hasEntry && (newName == "" || containsColumn(tableColumns, newName))

		// Both names are kept if the old name is in use again, as b is after {a: b, b: c}.
		if !hasValidEntry || containsColumn(tableColumns, oldName) {
			names = append(names, oldName)
		}
		if hasValidEntry && newName != "" {
			names = append(names, newName)
		}
	}
	return names
}

// findRename returns renamed[column], but ignores case as SQLite does.
func findRename(renamed map[string]string, column string) (string, bool) {
	for oldName, newName := range renamed {
		if capturestate.SameName(oldName, column) {
			return newName, true
		}
	}
	return "", false
}

// isExplicitlyEmpty reports whether the setting is `renamed: {}`.
func isExplicitlyEmpty(renamed map[string]string) bool { return renamed != nil && len(renamed) == 0 }
