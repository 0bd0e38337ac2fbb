package capture

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"outlog/internal/source/capturestate"
)

// This file decides which columns of a row's copy each column of the table is compared with.

// columnIndex returns the position of a column, or -1.
func columnIndex(columns []string, name string) int {
	return slices.IndexFunc(columns, func(own string) bool { return capturestate.SameName(own, name) })
}

// hasColumn reports whether the table has a column, captured or not.
func (s *tableSchema) hasColumn(name string) bool {
	return columnIndex(s.liveColumns, name) >= 0 || columnIndex(s.uncapturedColumns, name) >= 0
}

// matchesLayout reports whether rows with a layout have the table's present columns.
func (s *tableSchema) matchesLayout(l capturestate.Layout) bool {
	return l.RenamedTo == nil && l.Equal(s.Layout)
}

// columnMapping relates a layout of the copy to the table.
type columnMapping struct {
	candidates [][]int // for each captured column, the columns of the layout that it may continue
	// The columns that have left the table, and the new ones that may be those under other names.
	lost, gained []string
}

// addedToKey stands in pairing.earlier for a column that has joined the key. It counts as changed,
// because a row whose id stays the same would otherwise never show its new key.
const addedToKey = -1

// mapColumns relates a layout to the table. A column that only one side has is paired with none, so that
// adding or removing a column makes no events. But if columns were lost and others gained, each
// gained column is paired with each lost one, because values cannot prove a rename.
func (s *tableSchema) mapColumns(l capturestate.Layout) columnMapping {
	p, names := columnMapping{candidates: make([][]int, len(s.Columns))}, l.CurrentNames()
	var lost []int
	for i, name := range names {
		switch at := columnIndex(s.Columns, name); {
		case at >= 0 && s.hasColumn(name):
			p.candidates[at] = append(p.candidates[at], i)
		case name != "" && !s.hasColumn(name) && i >= l.KeyCount:
			lost, p.lost = append(lost, i), append(p.lost, name)
		}
	}
	for at, name := range s.Columns {
		if !s.hasColumn(name) { // it was dropped, and keeps its values
			continue
		}
		if at < s.KeyCount && columnIndex(names[:l.KeyCount], name) < 0 {
			p.candidates[at] = []int{addedToKey}
		} else if p.candidates[at] == nil {
			p.candidates[at] = slices.Clone(lost)
			p.gained = append(p.gained, name)
		}
		// After a swap, the row's last event has another column's value under this name.
		if i := columnIndex(l.Columns, name); i >= 0 && !slices.Contains(p.candidates[at], i) {
			p.candidates[at] = append(p.candidates[at], i)
		}
	}
	return p
}

// changedColumns returns the columns that differ, as JSON, from any column that they are paired with.
// An unknown value differs from every other.
func (p columnMapping) changedColumns(before, after rowImage) (names []string) {
	for at, name := range after.Columns {
		value := encodeJSON(after.values[at])
		if slices.ContainsFunc(p.candidates[at], func(i int) bool {
			if i == addedToKey {
				return true
			}
			_, absent := before.values[i].(unknownValue)
			return absent || !bytes.Equal(encodeJSON(before.values[i]), value)
		}) {
			names = append(names, name)
		}
	}
	return names
}

// layoutPlan is the layouts of a copy, made ready for a scan.
type layoutPlan struct {
	layouts        []capturestate.Layout // oldest first
	current        int64                 // the number of the table's own layout
	mappings       []columnMapping       // of each layout
	ignoredRenames []string              // entries of Spec.Renamed that name an unknown column
}

// planLayouts adds the table's layout to the stored ones, and notes in these what Spec.Renamed says. Each
// entry applies once, so that it says nothing about a later migration.
func (s *tableSchema) planLayouts(stored []capturestate.Layout, renamed map[string]string) layoutPlan {
	p, applied := layoutPlan{layouts: slices.Clone(stored)}, renamed // a first scan has nothing to rename
	if len(stored) > 0 {
		applied = p.applyRenames(s, renamed, stored[0].AppliedRenames)
	}
	for i := range p.layouts {
		s.renameColumns(&p.layouts[i], s.keyRenames, nil)
	}
	if len(stored) == 0 || !s.matchesLayout(p.layouts[len(stored)-1]) {
		p.layouts = append(p.layouts, s.Layout)
	}
	p.current = int64(len(p.layouts) - 1)
	p.layouts[0].AppliedRenames = applied
	for _, l := range p.layouts {
		p.mappings = append(p.mappings, s.mapColumns(l))
	}
	return p
}

// applyRenames applies the entries of renamed that are not in spent. It returns those that are spent now.
func (p *layoutPlan) applyRenames(s *tableSchema, renamed, spent map[string]string) map[string]string {
	fresh, applied := map[string]string{}, maps.Clone(renamed)
	for _, old := range slices.Sorted(maps.Keys(renamed)) {
		name := renamed[old]
		known := slices.ContainsFunc(p.layouts, func(l capturestate.Layout) bool {
			return columnIndex(l.CurrentNames(), old) >= 0 || columnIndex(l.Columns[:l.KeyCount], old) >= 0 // a key's rename may be noted already
		})
		if earlier, ok := findRename(spent, old); ok && capturestate.SameName(earlier, name) {
			continue
		}
		if known && (name == "" || s.hasColumn(name)) {
			fresh[old] = name
		} else {
			p.ignoredRenames = append(p.ignoredRenames, old+": "+cmp.Or(name, "null"))
			delete(applied, old)
		}
	}
	withdrawn := isExplicitlyEmpty(renamed) && !isExplicitlyEmpty(spent)
	if withdrawn || len(fresh) > 0 {
		dropped := p.implicitlyDropped(s, renamed, fresh)
		for i := range p.layouts {
			s.renameColumns(&p.layouts[i], fresh, dropped)
		}
	}
	if len(applied) == 0 && len(renamed) > 0 {
		return nil
	}
	return applied
}

// implicitlyDropped returns the columns that the latest migration has lost and renamed does not mention, if
// all entries were understood. An unfinished scan may have left rows from before an earlier
// migration, about which renamed says nothing.
func (p *layoutPlan) implicitlyDropped(s *tableSchema, renamed, fresh map[string]string) []string {
	for _, l := range slices.Backward(p.layouts) {
		if !s.isAfterRenames(l, fresh) && p.ignoredRenames == nil {
			return slices.DeleteFunc(slices.Clone(l.CurrentNames()), func(name string) bool {
				_, mentioned := findRename(renamed, name)
				return mentioned || s.hasColumn(name)
			})
		}
	}
	return nil
}

// isAfterRenames reports whether a layout is from after the migration that the entries describe.
func (s *tableSchema) isAfterRenames(l capturestate.Layout, entries map[string]string) bool {
	for old := range entries {
		if columnIndex(l.Columns, old) < 0 {
			return s.matchesLayout(l)
		}
	}
	return s.matchesLayout(l) && len(entries) == 0
}

// renameColumns gives a layout's columns their present names.
func (s *tableSchema) renameColumns(l *capturestate.Layout, entries map[string]string, dropped []string) {
	names := slices.Clone(l.CurrentNames())
	for i, old := range names {
		if name, ok := findRename(entries, old); ok {
			names[i] = name
		} else if i >= l.KeyCount && columnIndex(dropped, old) >= 0 {
			names[i] = ""
		}
	}
	if !s.isAfterRenames(*l, entries) && !slices.Equal(names, l.CurrentNames()) {
		l.RenamedTo = names
	}
}

// followRenames returns the columns that `columns: all` stands for, once one of them has been renamed.
func followRenames(wanted, all []string, renamed map[string]string) (names []string) {
	if !slices.ContainsFunc(wanted, func(name string) bool { return columnIndex(all, name) < 0 }) {
		return wanted
	}
	for _, old := range wanted {
		name, ok := findRename(renamed, old)
		if ok = ok && (name == "" || columnIndex(all, name) >= 0); !ok || columnIndex(all, old) >= 0 {
			names = append(names, old)
		}
		if ok && name != "" {
			names = append(names, name)
		}
	}
	return names
}

func findRename(renamed map[string]string, column string) (string, bool) {
	for old, name := range renamed {
		if capturestate.SameName(old, column) {
			return name, true
		}
	}
	return "", false
}

// isExplicitlyEmpty reports whether the setting is `renamed: {}`.
func isExplicitlyEmpty(renamed map[string]string) bool { return renamed != nil && len(renamed) == 0 }
