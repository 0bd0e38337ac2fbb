//go:build !linux || asmacos

package store

// fileWatcher reports nothing on this system, so DB.Run keeps polling.
type written struct{ once chan struct{} }

func newWritten(string) *written { return &written{} }

func (*written) ask() bool { return false }

func (*written) close() {}
