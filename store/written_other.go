//go:build !linux || asmacos

package store

// written reports nothing on this system.
type written struct{ once chan struct{} }

func newWritten(string) *written { return &written{} }

func (*written) ask() bool { return false }

func (*written) close() {}
