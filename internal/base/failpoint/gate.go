package failpoint

import "sync"

// Gate blocks goroutines at a failpoint until a test calls Open.
type Gate struct {
	reached, opened     chan struct{}
	reachOnce, openOnce sync.Once
}

// NewGate returns a closed gate.
func NewGate() *Gate {
	return &Gate{reached: make(chan struct{}), opened: make(chan struct{})}
}

// Wait blocks until the gate is open. Pass it to At as the action.
func (g *Gate) Wait() error {
	g.reachOnce.Do(func() { close(g.reached) })
	<-g.opened
	return nil
}

// Reached returns a channel that is closed at the first call of Wait.
func (g *Gate) Reached() <-chan struct{} { return g.reached }

// Open lets all goroutines through, now and later.
func (g *Gate) Open() { g.openOnce.Do(func() { close(g.opened) }) }
