package deliver

// Skipped returns how many events a target's when has skipped in this process.
func (s *Set) Skipped(name string) int64 {
	if o := s.outlet(name); o != nil {
		return o.skipped.Load()
	}
	return 0
}

// skipped returns how many events an attempt has finished without sending them.
func (r Result) skipped() (n int64) {
	if r.Verdict == Skipped {
		n++
	}
	for _, f := range r.Followers {
		if f.Skipped {
			n++
		}
	}
	return n
}
