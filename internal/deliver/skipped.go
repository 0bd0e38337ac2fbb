package deliver

import "outlog/internal/deliver/kind"

// Skipped returns how many events a target's when has skipped in this process.
func (s *Set) Skipped(name string) int64 {
	if o := s.outlet(name); o != nil {
		return o.skipped.Load()
	}
	return 0
}

// skippedBy returns how many events an attempt has finished without sending them.
func skippedBy(r kind.Result) (n int64) {
	if r.Verdict == kind.Skipped {
		n++
	}
	for _, f := range r.Followers {
		if f.Skipped {
			n++
		}
	}
	return n
}
