package deploy

import (
	"iter"
	"maps"
	"math/bits"
	"slices"
)

// A release may concern millions of events, so a plan keeps only a bit or a byte for each.

// positionSet is a sparse bitmap. Its zero value is empty.
type positionSet struct {
	words       map[int64]uint64
	count       int64
	first, last int64 // 0 if the set is empty
}

func (s *positionSet) has(position int64) bool {
	return s.words[position/64]&(1<<(position%64)) != 0
}

func (s *positionSet) add(position int64) {
	if s.has(position) {
		return
	}
	if s.count == 0 {
		s.words = map[int64]uint64{}
		s.first = position
	}

	s.words[position/64] |= 1 << (position % 64)
	s.count++
	s.first = min(s.first, position)
	s.last = max(s.last, position)
}

func (s *positionSet) addAll(other *positionSet) {
	for position := range other.all() {
		s.add(position)
	}
}

// all yields the positions in ascending order.
func (s *positionSet) all() iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for _, index := range slices.Sorted(maps.Keys(s.words)) {
			for word := s.words[index]; word != 0; word &= word - 1 {
				if !yield(index*64 + int64(bits.TrailingZeros64(word))) {
					return
				}
			}
		}
	}
}

// batches yields the positions in ascending order, up to size at a time.
func (s *positionSet) batches(size int) iter.Seq[[]int64] {
	return func(yield func([]int64) bool) {
		var batch []int64
		for position := range s.all() {
			batch = append(batch, position)
			if len(batch) < size && position != s.last {
				continue
			}
			if !yield(batch) {
				return
			}
			batch = nil
		}
	}
}

// filter returns the positions that meet a condition.
func (s *positionSet) filter(keeps func(position int64) bool) *positionSet {
	kept := &positionSet{}
	for position := range s.all() {
		if keeps(position) {
			kept.add(position)
		}
	}
	return kept
}

const statesPerPage = 64

// stateMap is a sparse array of states, by position. The state of all other positions is passed.
type stateMap map[int64]*[statesPerPage]state

func (m stateMap) get(position int64) state {
	if page := m[position/statesPerPage]; page != nil {
		return page[position%statesPerPage]
	}
	return passed
}

func (m stateMap) set(position int64, s state) {
	index := position / statesPerPage
	if m[index] == nil {
		m[index] = new([statesPerPage]state)
	}
	m[index][position%statesPerPage] = s
}

// positions returns the positions that have one of some states.
func (m stateMap) positions(states ...state) *positionSet {
	found := &positionSet{}
	for index, page := range m {
		for offset, s := range page {
			if slices.Contains(states, s) {
				found.add(index*statesPerPage + int64(offset))
			}
		}
	}
	return found
}
