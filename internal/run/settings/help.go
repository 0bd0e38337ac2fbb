package settings

import (
	"slices"
	"strings"
)

// HelpEntry describes one key of outlog.yaml for `outlog help settings`.
type HelpEntry struct {
	Key  string // the whole path, such as deliver.NAME.rate
	Name string // the key within its table, such as rate

	Meaning        string
	Kinds          []string // the kinds of target that have the key, or nil for all
	Flag, Variable string
	AppliedBy      string // what applies a change
}

// HelpEntries returns all keys, from the same tables as Reference.
func HelpEntries() (entries []HelpEntry) {
	const restart, reload = "a restart", "`outlog reload`"
	for _, row := range Rows(Run) {
		if row.Key == "" {
			continue
		}
		entry := row.helpEntry("", restart)
		if row.Key == "schedules" || row.Key == "deliver" {
			entry.AppliedBy = reload
		}
		if row.Flag != "" {
			entry.Flag = "--" + row.Flag
		}
		entry.Variable = row.Variable(Run)
		entries = append(entries, entry)
	}

	addTable := func(prefix string, rows []Row, appliedBy string) {
		for i := range rows {
			entries = append(entries, rows[i].helpEntry(prefix, appliedBy))
		}
	}
	addTable("deliver.NAME.", targetTable, reload)
	addTable("schedules.NAME.", scheduleTable, reload)
	addTable("capture.TABLE.", captureTable, restart)
	return entries
}

func (r *Row) helpEntry(prefix, appliedBy string) HelpEntry {
	meaning := r.Description()
	if r.Type == Secret {
		meaning += " This is a secret, so write ${NAME}, env:NAME or file:PATH."
	}
	return HelpEntry{Key: prefix + r.Key, Name: r.Key, Meaning: meaning, Kinds: r.Kinds, AppliedBy: appliedBy}
}

// FindHelp returns the entries that a word means: a key with or without its section, a whole section, a flag or a
// variable. Any name stands for NAME and TABLE.
func FindHelp(entries []HelpEntry, word string) (found []HelpEntry) {
	// In deliver.rate, the user has left out the target's name.
	if section, key, _ := strings.Cut(word, "."); key != "" {
		isMeant := func(e HelpEntry) bool { return strings.HasPrefix(e.Key, section+".") && e.Name == key }
		if i := slices.IndexFunc(entries, isMeant); i >= 0 {
			return entries[i : i+1]
		}
	}

	path := strings.Split(word, ".")
	for _, entry := range entries {
		isAlias := slices.Contains([]string{entry.Name, entry.Flag, entry.Variable}, word) || entry.Flag == "--"+word
		if isAlias || isWithin(entry.Key, path) {
			found = append(found, entry)
		}
	}

	if rest, isOfSchedule := strings.CutPrefix(word, "schedules."); isOfSchedule && len(found) == 0 { // It has a target's keys too.
		return FindHelp(entries, "deliver."+rest)
	}
	return found
}

// isWithin reports whether a key begins with the parts of a path.
func isWithin(key string, path []string) bool {
	parts := strings.Split(key, ".")
	return len(path) <= len(parts) && slices.EqualFunc(parts[:len(path)], path, func(part, given string) bool {
		return part == given || part == "NAME" || part == "TABLE"
	})
}
