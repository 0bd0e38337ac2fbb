package typepattern

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	// maxSkippedTypes limits the list that each query gets.
	maxSkippedTypes = 256

	// minSkippedEvents keeps a reader at the end of the log from skipping, because it shares its reads there.
	minSkippedEvents = 8
)

// Skipper learns which types a reader of the log can pass without reading their payloads.
//
// A query for only the wanted types would lose an event whose type was damaged on the disk, and only the
// checksum of the whole event reveals that. So a type is skipped only after an intact event has had it.
type Skipper struct {
	// Wants reports whether the reader needs the events of a type. Its results must not change.
	Wants func(name string) bool

	skipped      map[string]bool
	skippedJSON  string
	isWorthwhile bool
}

// Learn takes the type of an intact event, and reports whether the reader needs that event.
func (s *Skipper) Learn(name string) (isWanted bool) {
	if s.skipped[name] {
		return false
	}
	if s.Wants(name) {
		return true
	}

	survivesJSON := utf8.ValidString(name) && !strings.ContainsRune(name, 0)
	if survivesJSON && len(s.skipped) < maxSkippedTypes {
		if s.skipped == nil {
			s.skipped = map[string]bool{}
		}
		s.skipped[name] = true
		s.skippedJSON = ""
	}
	return false
}

// RecordPage takes how many positions the last read has passed, and how many wanted events it has found.
func (s *Skipper) RecordPage(positions, wanted int64) {
	s.isWorthwhile = positions-wanted >= max(minSkippedEvents, wanted+1)
}

// SkippedJSON returns the types that the next read should leave out, as a JSON array. It returns "" unless
// most of the last read was unwanted.
func (s *Skipper) SkippedJSON() string {
	if !s.isWorthwhile || len(s.skipped) == 0 {
		return ""
	}

	if s.skippedJSON == "" {
		list, _ := json.Marshal(slices.Collect(maps.Keys(s.skipped))) // Strings always encode.
		s.skippedJSON = string(list)
	}
	return s.skippedJSON
}
