package dispatch

// signal sends on a channel with capacity 1, unless a signal is pending already.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// broadcast lets goroutines wait for the next time that something happens. Its owner's mutex guards it.
type broadcast struct{ fired chan struct{} }

// next returns a channel that the next call of fire closes.
func (b *broadcast) next() <-chan struct{} {
	if b.fired == nil {
		b.fired = make(chan struct{})
	}
	return b.fired
}

// take moves the current waiters into a new broadcast, which can be fired without the mutex. Goroutines
// that begin to wait later are not woken by it.
func (b *broadcast) take() broadcast {
	taken := *b
	b.fired = nil
	return taken
}

func (b *broadcast) fire() {
	if b.fired != nil {
		close(b.fired)
		b.fired = nil
	}
}
