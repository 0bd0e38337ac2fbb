//go:build !linux || asmacos

package store

// fileWatcher reports nothing on this system, so DB.Run keeps polling.
type fileWatcher struct{ changed chan struct{} }

func newFileWatcher(string) *fileWatcher { return &fileWatcher{} }

func (*fileWatcher) arm() bool { return false }

func (*fileWatcher) close() {}
