package capture

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"outlog/internal/source/capturestate"
)

// This file decides which columns of a row's copy each column of the table is compared with.

// indexOf returns the position of a column, or -1.
func indexOf(columns []string, name string) int {
	return slices.IndexFunc(columns, func(own string) bool { return capturestate.SameName(own, name) })
}

// has reports whether the table has a column, captured or not.
func (s *shape) has(name string) bool {
	return indexOf(s.live, name) >= 0 || indexOf(s.others, name) >= 0
}

// is reports whether rows with a layout have the table's present columns.
func (s *shape) is(l capturestate.Layout) bool { return l.Now == nil && l.Equal(s.Layout) }

// pairing relates a layout of the copy to the table.
type pairing struct {
	earlier [][]int // for each captured column, the columns of the layout that it may continue
	// The columns that have left the table, and the new ones that may be those under other names.
	lost, gained []string
}

// newInKey stands in pairing.earlier for a column that has joined the key. It counts as changed,
// because a row whose id stays the same would otherwise never show its new key.
const newInKey = -1

// pair relates a layout to the table. A column that only one side has is paired with none, so that
// adding or removing a column makes no events. But if columns were lost and others gained, each
// gained column is paired with each lost one, because values cannot prove a rename.
func (s *shape) pair(l capturestate.Layout) pairing {
	p, names := pairing{earlier: make([][]int, len(s.Columns))}, l.Present()
	var lost []int
	for i, name := range names {
		switch at := indexOf(s.Columns, name); {
		case at >= 0 && s.has(name):
			p.earlier[at] = append(p.earlier[at], i)
		case name != "" && !s.has(name) && i >= l.Keys:
			lost, p.lost = append(lost, i), append(p.lost, name)
		}
	}
	for at, name := range s.Columns {
		if !s.has(name) { // it was dropped, and keeps its values
			continue
		}
		if at < s.Keys && indexOf(names[:l.Keys], name) < 0 {
			p.earlier[at] = []int{newInKey}
		} else if p.earlier[at] == nil {
			p.earlier[at] = slices.Clone(lost)
			p.gained = append(p.gained, name)
		}
		// After a swap, the row's last event has another column's value under this name.
		if i := indexOf(l.Columns, name); i >= 0 && !slices.Contains(p.earlier[at], i) {
			p.earlier[at] = append(p.earlier[at], i)
		}
	}
	return p
}

// changed returns the columns that differ, as JSON, from any column that they are paired with.
// An unknown value differs from every other.
func (p pairing) changed(before, after state) (names []string) {
	for at, name := range after.Columns {
		value := jsonOf(after.values[at])
		if slices.ContainsFunc(p.earlier[at], func(i int) bool {
			if i == newInKey {
				return true
			}
			_, absent := before.values[i].(unknown)
			return absent || !bytes.Equal(jsonOf(before.values[i]), value)
		}) {
			names = append(names, name)
		}
	}
	return names
}

// plan is the layouts of a copy, made ready for a scan.
type plan struct {
	layouts  []capturestate.Layout // oldest first
	current  int64                 // the number of the table's own layout
	pairings []pairing             // of each layout
	ignored  []string              // entries of Spec.Renamed that name an unknown column
}

// plan adds the table's layout to the stored ones, and notes in these what Spec.Renamed says. Each
// entry applies once, so that it says nothing about a later migration.
func (s *shape) plan(stored []capturestate.Layout, renamed map[string]string) plan {
	p, applied := plan{layouts: slices.Clone(stored)}, renamed // a first scan has nothing to rename
	if len(stored) > 0 {
		applied = p.apply(s, renamed, stored[0].Applied)
	}
	for i := range p.layouts {
		s.rename(&p.layouts[i], s.keyRenames, nil)
	}
	if len(stored) == 0 || !s.is(p.layouts[len(stored)-1]) {
		p.layouts = append(p.layouts, s.Layout)
	}
	p.current = int64(len(p.layouts) - 1)
	p.layouts[0].Applied = applied
	for _, l := range p.layouts {
		p.pairings = append(p.pairings, s.pair(l))
	}
	return p
}

// apply applies the entries of renamed that are not in spent. It returns those that are spent now.
func (p *plan) apply(s *shape, renamed, spent map[string]string) map[string]string {
	fresh, applied := map[string]string{}, maps.Clone(renamed)
	for _, old := range slices.Sorted(maps.Keys(renamed)) {
		name := renamed[old]
		known := slices.ContainsFunc(p.layouts, func(l capturestate.Layout) bool {
			return indexOf(l.Present(), old) >= 0 || indexOf(l.Columns[:l.Keys], old) >= 0 // a key's rename may be noted already
		})
		if earlier, ok := entryOf(spent, old); ok && capturestate.SameName(earlier, name) {
			continue
		}
		if known && (name == "" || s.has(name)) {
			fresh[old] = name
		} else {
			p.ignored = append(p.ignored, old+": "+cmp.Or(name, "null"))
			delete(applied, old)
		}
	}
	withdrawn := isEmpty(renamed) && !isEmpty(spent)
	if withdrawn || len(fresh) > 0 {
		dropped := p.dropped(s, renamed, fresh)
		for i := range p.layouts {
			s.rename(&p.layouts[i], fresh, dropped)
		}
	}
	if len(applied) == 0 && len(renamed) > 0 {
		return nil
	}
	return applied
}

// dropped returns the columns that the latest migration has lost and renamed does not mention, if
// all entries were understood. An unfinished scan may have left rows from before an earlier
// migration, about which renamed says nothing.
func (p *plan) dropped(s *shape, renamed, fresh map[string]string) []string {
	for _, l := range slices.Backward(p.layouts) {
		if !s.follows(l, fresh) && p.ignored == nil {
			return slices.DeleteFunc(slices.Clone(l.Present()), func(name string) bool {
				_, mentioned := entryOf(renamed, name)
				return mentioned || s.has(name)
			})
		}
	}
	return nil
}

// follows reports whether a layout is from after the migration that the entries describe.
func (s *shape) follows(l capturestate.Layout, entries map[string]string) bool {
	for old := range entries {
		if indexOf(l.Columns, old) < 0 {
			return s.is(l)
		}
	}
	return s.is(l) && len(entries) == 0
}

// rename gives a layout's columns their present names.
func (s *shape) rename(l *capturestate.Layout, entries map[string]string, dropped []string) {
	names := slices.Clone(l.Present())
	for i, old := range names {
		if name, ok := entryOf(entries, old); ok {
			names[i] = name
		} else if i >= l.Keys && indexOf(dropped, old) >= 0 {
			names[i] = ""
		}
	}
	if !s.follows(*l, entries) && !slices.Equal(names, l.Present()) {
		l.Now = names
	}
}

// followRenames returns the columns that `columns: all` stands for, once one of them has been renamed.
func followRenames(wanted, all []string, renamed map[string]string) (names []string) {
	if !slices.ContainsFunc(wanted, func(name string) bool { return indexOf(all, name) < 0 }) {
		return wanted
	}
	for _, old := range wanted {
		name, ok := entryOf(renamed, old)
		if ok = ok && (name == "" || indexOf(all, name) >= 0); !ok || indexOf(all, old) >= 0 {
			names = append(names, old)
		}
		if ok && name != "" {
			names = append(names, name)
		}
	}
	return names
}

func entryOf(renamed map[string]string, column string) (string, bool) {
	for old, name := range renamed {
		if capturestate.SameName(old, column) {
			return name, true
		}
	}
	return "", false
}

// isEmpty reports whether the setting is `renamed: {}`.
func isEmpty(renamed map[string]string) bool { return renamed != nil && len(renamed) == 0 }
